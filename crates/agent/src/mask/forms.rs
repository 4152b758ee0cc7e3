//! Lists the texts that reveal a secret: its lines, the credentials in its URLs, and the ways in which URL and
//! JSON libraries escape these. Other encodings, such as base64, are not recognized.

use std::collections::BTreeSet;

use percent_encoding::{percent_decode, percent_encode_byte};
use temps_core::text::escape::to_printable;
use temps_project::url_login::UrlLogin;

use super::{MIN_SECRET_BYTES, is_line_end};

/// The escaped forms of a longer secret, such as a bundle of certificates, would cost too much memory.
const MAX_ESCAPED_BYTES: usize = 16 << 10;
/// From this length, a user name without a password is a token, as in a Sentry DSN.
const MIN_TOKEN_BYTES: usize = 16;
/// From this length, the path of an HTTP URL may hold a token, as in a Slack webhook.
const MIN_PATH_BYTES: usize = 24;
/// A query parameter is secret if its name contains one of these words.
const SECRET_PARAMETERS: [&str; 6] = ["pass", "pwd", "secret", "token", "key", "sig"];
/// The punctuation that RFC 3986, Python's `quote`, `encodeURIComponent` and HTML forms leave unescaped.
const UNESCAPED_PUNCTUATION: [&[u8]; 4] = [b"-._~", b"-._~/", b"-._~!*'()", b"-._*"];
/// The characters that standard JSON, PHP, Python and Go escape beyond what JSON requires.
const JSON_DIALECTS: [fn(char) -> bool; 4] =
    [|_| false, |c| c == '/' || !c.is_ascii(), |c| !c.is_ascii(), |c| matches!(c, '<' | '>' | '&')];

/// Returns the texts to mask for `secret`. None of them is empty.
pub(super) fn of(secret: &[u8]) -> BTreeSet<Vec<u8>> {
    let mut texts: BTreeSet<_> = lines(secret).map(<[u8]>::to_vec).collect();
    let mut forms = BTreeSet::new();
    let text = String::from_utf8_lossy(secret);
    texts.extend(named_passwords(&text).map(Vec::from));
    for url in urls(&text) {
        for part in url.secret_parts().map(str::as_bytes) {
            texts.extend([part.to_vec(), percent_decode(part).collect()]);
        }
        // A short password is recognized only where it stands in a URL.
        let short_password = url.password.filter(|password| password.len() < MIN_SECRET_BYTES);
        forms.extend(short_password.map(|password| format!(":{password}@").into_bytes()));
    }
    for text in texts.iter().flat_map(|text| lines(text)) {
        forms.insert(text.to_vec());
        if secret.len() <= MAX_ESCAPED_BYTES {
            forms.extend(escaped(text).filter(|form| form.len() >= MIN_SECRET_BYTES));
        }
    }
    forms
}

/// Returns the lines of `secret` that are long enough to be masked, without their indentation.
pub(super) fn lines(secret: &[u8]) -> impl Iterator<Item = &[u8]> {
    secret.split(is_line_end).map(<[u8]>::trim_ascii).filter(|line| line.len() >= MIN_SECRET_BYTES)
}

/// Returns how many bytes at each end of a form only surround the secret, and stay visible.
pub(super) fn context_len(form: &[u8]) -> usize {
    usize::from(matches!(form, [b':', password @ .., b'@'] if password.len() < MIN_SECRET_BYTES))
}

/// Whether `text` contains a URL, or an escaped form of one.
pub(super) fn has_url(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    ["://", "%3A//", "%3A%2F%2F", ":\\/\\/"].iter().any(|separator| text.contains(separator))
}

/// Returns the values of settings such as `password=…`, in a URL's query or in another connection string.
fn named_passwords(text: &str) -> impl Iterator<Item = &str> {
    let settings = text.split(['?', '&', ';', ' ']).filter_map(|setting| setting.split_once('='));
    let is_password = |name: &str| ["password", "pwd"].iter().any(|end| name.to_lowercase().ends_with(end));
    settings.filter(move |(name, _)| is_password(name)).map(|(_, value)| value)
}

/// Returns the passwords of the URLs and connection strings in `text`, both as they are written and decoded.
pub(crate) fn url_passwords(text: &str) -> impl Iterator<Item = Vec<u8>> {
    let passwords = urls(text).filter_map(|url| url.password).chain(named_passwords(text)).map(str::as_bytes);
    passwords.flat_map(|password| [password.to_vec(), percent_decode(password).collect()])
}

/// The parts of a URL, as they are written.
struct Url<'a> {
    is_http: bool,
    user: &'a str,
    password: Option<&'a str>,
    path: &'a str,
    query: &'a str,
}

fn urls(text: &str) -> impl Iterator<Item = Url<'_>> {
    let words = text.split(|c: char| c.is_whitespace() || c == '"');
    words.flat_map(|word| word.split("://").zip(word.split("://").skip(1))).map(Url::parse)
}

impl<'a> Url<'a> {
    /// Takes the text before `://` and the text after it.
    fn parse((scheme, rest): (&str, &'a str)) -> Self {
        let UrlLogin { user, password, location } = UrlLogin::parse(rest);
        let (location, query) = location.split_once('?').unwrap_or((location, ""));
        Self {
            is_http: scheme.ends_with("http") || scheme.ends_with("https"),
            user,
            password: Some(password).filter(|password| !password.is_empty()),
            path: location.split_once('/').map_or("", |(_, path)| path),
            query,
        }
    }

    fn secret_parts(&self) -> impl Iterator<Item = &'a str> {
        let token = Some(self.user).filter(|user| user.len() >= MIN_TOKEN_BYTES);
        let path = Some(self.path).filter(|path| self.is_http && path.len() >= MIN_PATH_BYTES);
        let is_secret = |name: &str| SECRET_PARAMETERS.iter().any(|word| name.to_lowercase().contains(word));
        let parameters = self.query.split('&').filter_map(|parameter| parameter.split_once('='));
        let values = parameters.filter(move |(name, _)| is_secret(name)).map(|(_, value)| value);
        self.password.or(token).into_iter().chain(path).chain(values)
    }
}

/// Returns the escaped forms of one line, and the form that it has in the summary of a failure.
fn escaped(line: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let in_urls = UNESCAPED_PUNCTUATION.map(|unescaped| percent_encoded(line, unescaped));
    let in_urls = in_urls.into_iter().flat_map(|text| [text.replace("%20", "+"), text]);
    let in_json = JSON_DIALECTS.map(|is_escaped| json_escaped(&String::from_utf8_lossy(line), is_escaped));
    in_urls.chain(in_json).chain([to_printable(line, usize::MAX)]).map(String::into_bytes)
}

fn percent_encoded(line: &[u8], unescaped: &[u8]) -> String {
    let mut text = String::new();
    for byte in line {
        if byte.is_ascii_alphanumeric() || unescaped.contains(byte) {
            text.push(char::from(*byte));
        } else {
            text.push_str(percent_encode_byte(*byte));
        }
    }
    text
}

fn json_escaped(line: &str, is_escaped: fn(char) -> bool) -> String {
    let mut text = String::new();
    for c in line.chars() {
        match c {
            '\t' => text.push_str("\\t"),
            '"' | '\\' => text.extend(['\\', c]),
            '/' if is_escaped(c) => text.push_str("\\/"),
            _ if c < ' ' || is_escaped(c) => {
                text.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
            }
            _ => text.push(c),
        }
    }
    text
}
