//! Recognizes secrets in variables and command lines, so that their values are never written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use temps_core::containers::public_variables::is_inlined;

use super::limits::MAX_NAME_BYTES;
use super::placeholder;
use crate::url_login::UrlLogin;

/// Words that make a name a secret's, also as the end of a word, as in `PGPASSWORD`.
const SECRET_WORDS: &str = "PASSWORD PASSWORDS PASSWD PASSPHRASE PASS PW PWD SECRET SECRETS TOKEN TOKENS KEY KEYS \
    CREDENTIAL CREDENTIALS CREDS SALT PEPPER PSK MASTERAUTH";
/// Words that only happen to end like one of those.
const LOOKALIKES: &str = "BYPASS COMPASS VALKEY MISSKEY MONKEY HOTKEY PASSKEY PASSKEYS PUBKEY NEWKEY";
/// Further endings of a secret's name, without separators.
const SECRET_ENDINGS: [&str; 4] = ["AUTHCODE", "ACCESSCODE", "ERLANGCOOKIE", "RELEASECOOKIE"];
/// Parts of a name that make any value a secret, unless the value evidently only describes one.
const EXPLICIT_PARTS: &str = "PASSWORD PASSWD SECRET TOKEN CREDENTIAL API_KEY APP_KEY MASTER_KEY PRIVATE_KEY";
/// Words after a secret's word that give its location, as in `TOKEN_FILE`.
const LOCATIONS: &str = "FILE FILENAME PATH DIR";
/// Words after a secret's word that measure it, as in `TOKEN_TTL`.
const QUANTITIES: &str = "TTL EXPIRY EXPIRE EXPIRES EXPIRATION LIFETIME DURATION TIMEOUT AGE VALIDITY INTERVAL \
    LENGTH SIZE BITS LIMIT COUNT MIN MAX ROUNDS VERSION ENABLED DISABLED REQUIRED";
/// Further words after a secret's word that describe the secret instead of holding it.
const DESCRIPTIONS: &str = "NAME TYPE MODE METHOD ALGORITHM PROVIDER BACKEND HEADER PREFIX URL URI ENDPOINT \
    POLICY DUMMY REALM STORAGE";
/// Extensions of the files that hold keys and passwords.
const FILE_EXTENSIONS: &str =
    "pem key crt cer der pub p8 p12 pfx jks keytab gpg asc json yml yaml toml ini conf env txt";
/// Words that make a name a switch, as in `ALLOW_EMPTY_PASSWORD`.
const SWITCHES: &str = "ALLOW RANDOM ENABLE DISABLE USE REQUIRE SKIP NO ASK";
/// How the tokens of well-known services begin.
const TOKEN_PREFIXES: &str = "sk_live_ sk_test_ sk-ant- sk-proj- ghp_ github_pat_ glpat- xoxb- xoxp- eyJ";
/// How well-known password hashes begin.
const HASH_PREFIXES: &str = "$apr1$ $2a$ $2b$ $2y$ $argon2 $pbkdf2 $scrypt$";
const SECRET_CONTENTS: [&str; 5] =
    ["private key-----", "password\":", "secret\":", "hooks.slack.com/", "/api/webhooks/"];
/// From this length, a URL's user name without a password, or a part of a webhook's path, may be a token.
const MIN_URL_TOKEN_BYTES: usize = 20;
/// Maximum number of values to search for in other settings.
pub(super) const MAX_KNOWN: usize = 256;
/// Separates the words of a command while they are searched as one text.
const WORD_BREAK: char = '\u{fdd3}';

/// Guesses whether a line of an env file holds a secret. What a build puts into public pages is none.
#[must_use]
pub fn holds_secret(name: &str, value: &str) -> bool {
    !is_inlined(name) && Secrets::default().is_in_variable(name, Some(value))
}

/// Guesses from its name and value whether a variable holds a secret. `None` is an unknown value.
pub(super) fn is_secret(name: &str, value: Option<&str>) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<&str> = name.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let has = |list: &str| words.iter().any(|word| is_in(list, word));
    let is_public = (has("PUBLIC PUBLISHABLE") || name == "PWD") && !has("SECRET PASSWORD");
    if let Some(value) = value {
        let is_switch = has(SWITCHES) && matches!(value, "0" | "1");
        // A number of a language model's tokens.
        let is_count = has("TOKENS") && value.len() <= 9 && value.bytes().all(|b| b.is_ascii_digit());
        let is_path = ["/", "./", "../"].iter().any(|start| value.starts_with(start));
        let has_extension = value.rsplit_once('.').is_some_and(|(_, end)| is_in(FILE_EXTENSIONS, end));
        let is_file = value.starts_with("/run/secrets/") || is_path && has_extension;
        if value.is_empty()
            || is_switch
            || is_count
            || is_file
            || is_in("true false yes no none", &value.to_ascii_lowercase())
        {
            return false;
        }
        if has_secret_content(value) || is_random(value) && !is_public && !has("ID SHA COMMIT DIGEST VERSION")
        {
            return true;
        }
        let mut path = value.split('/').skip(3);
        if has("WEBHOOK HOOK") && value.contains("://") && path.any(|part| part.len() >= MIN_URL_TOKEN_BYTES)
        {
            return true;
        }
        let is_description = has(LOCATIONS) && !value.contains("://") && (value.contains('/') || has_extension)
            || has(QUANTITIES) && value.len() <= 12 && value.starts_with(|c: char| c.is_ascii_digit())
            // The endpoint of OAuth.
            || value.contains("://") && value.trim_end_matches('/').ends_with("token");
        let name = name.replace("TOKENIZER", "");
        let is_explicit =
            name.ends_with("PRIVATE") || EXPLICIT_PARTS.split(' ').any(|part| name.contains(part));
        let has_text = placeholder::parts(value).any(|part| matches!(part, placeholder::Part::Text(_)));
        if is_explicit && has_text && !is_description {
            return true;
        }
    } else if has(SWITCHES) {
        return false;
    }
    let is_secret_word = |word: &&str| {
        let word = word.trim_end_matches(|c: char| c.is_ascii_digit());
        !is_in(LOOKALIKES, word) && SECRET_WORDS.split_whitespace().any(|suffix| word.ends_with(suffix))
    };
    let describes = |word: &&str| [LOCATIONS, QUANTITIES, DESCRIPTIONS].iter().any(|list| is_in(list, word));
    match words.iter().rposition(is_secret_word) {
        Some(index) => !is_public && !words[index..].iter().any(describes),
        // Such a variable holds either a login or the name of a method.
        None => {
            name.ends_with("AUTH")
                && value.is_some_and(|value| value.contains([':', '/']) && !value.contains("://"))
                || SECRET_ENDINGS.iter().any(|ending| words.concat().ends_with(ending))
        }
    }
}

fn is_in(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|item| item == word)
}

fn has_secret_content(value: &str) -> bool {
    let lowercase = value.to_ascii_lowercase();
    placeholder::has_secret(value)
        || url_password(value).is_some()
        || is_token(value)
        || find_hash(&lowercase).is_some()
        || SECRET_CONTENTS.iter().any(|part| lowercase.contains(part))
}

fn find_hash(text: &str) -> Option<usize> {
    HASH_PREFIXES.split(' ').filter_map(|prefix| text.find(prefix)).min()
}

fn is_token(text: &str) -> bool {
    text.len() >= 16 && TOKEN_PREFIXES.split_whitespace().any(|prefix| text.starts_with(prefix))
}

/// Returns whether `text` looks like a generated key in hexadecimal or Base64.
fn is_random(text: &str) -> bool {
    let is_mixed = |run: &str| {
        let changes =
            run.as_bytes().windows(2).filter(|pair| pair[0].is_ascii_digit() != pair[1].is_ascii_digit());
        run.len() >= 20 && changes.count() >= 4
    };
    text.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=_-".contains(&b))
        && !text.starts_with('/')
        && text.split(['-', '_']).any(is_mixed)
}

/// Returns the position of the password in the first URL that has one, or of a token in place of the user.
pub(super) fn url_password(text: &str) -> Option<Range<usize>> {
    text.match_indices("://").find_map(|(index, _)| {
        let start = index + "://".len();
        let rest = text[start..].split("://").next()?;
        let rest = rest.split(|c: char| c.is_whitespace() || c == WORD_BREAK).next()?;
        let UrlLogin { user, password, location } = UrlLogin::parse(rest);
        // In `host:4873/@scope`, what looks like a password is a port and a path.
        let is_port = password
            .split_once('/')
            .is_some_and(|(port, _)| port.parse::<u16>().is_ok() || is_reference(port));
        let is_key = is_random(user)
            || is_token(user)
            || user.len() >= MIN_URL_TOKEN_BYTES && user.bytes().all(|b| b.is_ascii_alphanumeric());
        let end = start + rest.len() - location.len();
        if password.is_empty() {
            is_key.then_some(start..start + user.len())
        } else {
            (!is_port).then_some(end - password.len()..end)
        }
    })
}

/// Replaces the passwords of all URLs in a message.
pub(super) fn mask_urls(text: &str) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some(range) = url_password(rest) {
        result.extend([&rest[..range.start], "***"]);
        rest = &rest[range.end..];
    }
    result + rest
}

/// The secrets of one project.
#[derive(Debug, Default)]
pub(super) struct Secrets {
    names_by_value: BTreeMap<String, String>,
    /// The names of all variables and secrets.
    taken_names: BTreeSet<String>,
}

impl Secrets {
    /// Records a variable of this project.
    pub(super) fn learn(&mut self, name: &str, value: Option<&str>) {
        self.taken_names.insert(name.to_owned());
        let fits = name.len() <= MAX_NAME_BYTES && self.names_by_value.len() < MAX_KNOWN;
        if let Some(value) = value.filter(|_| fits && is_secret(name, value)) {
            self.names_by_value.entry(value.to_owned()).or_insert_with(|| name.to_owned());
        }
    }

    /// Returns the name of the secret that holds `value`. A new one is named after `hint`.
    pub(super) fn name_of(&mut self, hint: &str, value: &str) -> String {
        if let Some(name) = self.names_by_value.get(value) {
            return name.clone();
        }
        let hint = hint.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let mut name = hint.trim_start_matches(|c: char| !c.is_ascii_alphabetic()).to_owned();
        name.truncate(MAX_NAME_BYTES);
        while !self.taken_names.insert(name.clone()) {
            name = format!("{name}_{}", self.taken_names.len());
        }
        if self.names_by_value.len() < MAX_KNOWN {
            self.names_by_value.insert(value.to_owned(), name.clone());
        }
        name
    }

    /// Returns the name of this project's variable whose whole value is the secret `name`, or else `name`.
    pub(super) fn variable_for<'a>(&'a self, name: &'a str) -> &'a str {
        self.names_by_value.get(&placeholder::secret(name)).map_or(name, String::as_str)
    }

    /// Returns whether a variable is a secret or contains one.
    pub(super) fn is_in_variable(&mut self, name: &str, value: Option<&str>) -> bool {
        is_secret(name, value) || value.is_some_and(|value| placeholder::has_secret(&self.hide(value)))
    }

    /// Replaces the secrets in the words of a command with placeholders.
    pub(super) fn hide_in_words(&mut self, words: &[String]) -> Vec<String> {
        let text: String = words.iter().flat_map(|word| [WORD_BREAK.to_string(), word.clone()]).collect();
        self.hide(&text).split(WORD_BREAK).skip(1).map(str::to_owned).collect()
    }

    /// Replaces the secrets in a shell command with placeholders.
    pub(super) fn hide(&mut self, text: &str) -> String {
        let is_separator = |c: char| c.is_whitespace() || matches!(c, ';' | '&' | '?' | WORD_BREAK);
        let (mut result, mut rest, mut previous, mut program) = (String::new(), text, "", "");
        // Values can overlap. Once this many bytes are examined, each further one counts as a secret, and is
        // passed over as a whole.
        let mut allowance = 8 * text.len();
        while let Some(start) = rest.find(|c| !is_separator(c)) {
            let starts_word = rest[..start].ends_with(WORD_BREAK);
            result.push_str(&rest[..start]);
            rest = &rest[start..];
            let token = rest.split(is_separator).next().unwrap_or(rest);
            let in_url = url_password(token).filter(|range| !is_reference(&token[range.clone()]));
            let found = in_url.map(|range| ("PASSWORD", range)).or_else(|| {
                let (name, offset) = secret_argument(program, previous, token)?;
                let is_whole_word = starts_word && (offset == 0 || token.starts_with('-'));
                let range = value_range(rest, offset, is_whole_word);
                let value = &rest[range.clone()];
                allowance = allowance.saturating_sub(value.len());
                // No shell expands a whole word, but the program may know variables such as `$PW`.
                let is_literal = is_whole_word
                    && value.contains(|c: char| c.is_ascii_lowercase())
                    && !value.contains(['{', '(']);
                let is_hidden = (is_literal || !is_reference(value)) && is_secret(name, Some(value));
                (is_hidden || allowance == 0).then_some((name, range))
            });
            let mut end = 0;
            if let Some((hint, range)) = found {
                let value = &rest[range.clone()];
                let name = match placeholder::first(value) {
                    Some(name) if placeholder::parts(value).count() == 1 => name.to_owned(),
                    _ => self.name_of(hint, value),
                };
                result.push_str(&rest[..range.start]);
                result.push_str(&placeholder::secret(&name));
                end = range.end;
            }
            result.push_str(token.get(end..).unwrap_or_default());
            rest = &rest[end.max(token.len())..];
            previous = token;
            let programs = ["redis-cli", "valkey-cli", "keydb-cli", "mysql", "mariadb", "mongo", "curl"];
            program = programs.into_iter().find(|name| token.contains(name)).unwrap_or(program);
        }
        result.push_str(rest);
        for (value, name) in &self.names_by_value {
            // A word such as `postgres` is also the name of a user, a database and a host.
            let is_word =
                value.len() < 16 && value.bytes().all(|b| b.is_ascii_lowercase() || b"-_".contains(&b));
            if value.len() >= 6 && !is_word && result.contains(value) && placeholder::first(value).is_none() {
                let hide_part = |part| match part {
                    placeholder::Part::Text(text) => text.replace(value, &placeholder::secret(name)),
                    placeholder::Part::Missing(name) => placeholder::missing(name),
                    placeholder::Part::Secret(name) => placeholder::secret(name),
                };
                result = placeholder::parts(&result).map(hide_part).collect();
            }
        }
        result
    }
}

/// Returns whether a shell would take `value` from a variable or a command.
fn is_reference(value: &str) -> bool {
    let value = value.replace('\\', "");
    // A password hash has the form `$scheme$salt$hash`.
    let is_hash = value.matches('$').count() >= 3
        && value.split('$').nth(1).is_some_and(|scheme| {
            !scheme.is_empty() && scheme.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        });
    value.is_empty() || value.starts_with(['$', '`']) && !is_hash
}

/// If `token` may contain a secret, returns a name for it and the offset at which it starts.
fn secret_argument<'a>(program: &str, previous: &'a str, token: &'a str) -> Option<(&'a str, usize)> {
    let is_mysql = matches!(program, "mysql" | "mariadb");
    let follows_option = previous.starts_with('-') && !previous.contains('=') && is_secret(previous, None);
    let takes_password = match previous {
        "-a" => program.ends_with("-cli"),
        "-p" => program == "mongo",
        "-u" | "--user" => program == "curl",
        "requirepass" | "Bearer" | "PASSWORD" => true,
        _ => is_token(token),
    };
    if follows_option && !token.starts_with(['-', '|', '>']) {
        Some((previous, 0))
    } else if takes_password {
        Some(("PASSWORD", 0))
    } else if is_mysql && token.starts_with("-p") {
        Some(("PASSWORD", "-p".len()))
    } else {
        // The last of several names counts, as in `--set=password=x`.
        let ends = token.match_indices('=').map(|(index, _)| index).take(3);
        let mut names = ends.map(|end| (token[..end].rsplit('=').next().unwrap_or_default(), end + 1));
        names
            .find(|(name, _)| is_secret(name, None) && placeholder::first(name).is_none())
            .or_else(|| Some(("PASSWORD", find_hash(token)?)))
    }
}

/// Returns the position of the value that starts at `offset`, without its quotes.
fn value_range(text: &str, offset: usize, is_whole_word: bool) -> Range<usize> {
    let quote = text[offset..].chars().next().filter(|c| matches!(c, '"' | '\'') && !is_whole_word);
    let start = offset + usize::from(quote.is_some());
    let is_end = |c: char| match quote {
        _ if c == WORD_BREAK => true,
        Some(quote) => c == quote,
        None => !is_whole_word && (c.is_whitespace() || "\"';&|)".contains(c)),
    };
    start..text[start..].find(is_end).map_or(text.len(), |length| start + length)
}

#[cfg(test)]
mod tests {
    #[test]
    fn masks_passwords_in_urls_but_not_ports() {
        for (text, expected) in [
            ("a://ann:p@ss@db/shop b://ann:pa/ss@db", "a://ann:***@db/shop b://ann:***@db"),
            ("https://0123456789abcdefghij@host/1", "https://***@host/1"),
            ("https://host:4873/@scope ssh://git@host", "https://host:4873/@scope ssh://git@host"),
        ] {
            assert_eq!(super::mask_urls(text), expected);
        }
    }
}
