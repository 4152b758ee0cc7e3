//! Warns about values of `routes.basic_auth` that are probably mistakes. Such values are not rejected,
//! because they may be intended: a non-browser client can send any login, and a real password may look like a
//! hash.

use crate::model::Release;

/// Returns a warning if the release's login is unlikely to work as intended. It never contains the value.
pub(super) fn login_warning(release: &Release) -> Option<String> {
    let name = release.spec.routes.options.basic_auth.as_ref()?;
    let problem = find_problem(&release.variables.get(name)?.0)?;
    Some(format!(
        "The login in {name} (routes.basic_auth) {problem}. To change it, set {name} to USER:PASSWORD and run `temps restart`."
    ))
}

fn find_problem(login: &str) -> Option<&'static str> {
    let (_, password) = login.split_once(':')?;
    let line = login.trim_end_matches(['\r', '\n']);
    Some(if line.contains(['\r', '\n']) {
        "has several lines, but only one user is supported, so no browser can log in"
    } else if line.len() < login.len() {
        "ends with a line break, such as `echo` adds, so no browser can log in"
    } else if login.contains('\u{feff}') {
        "contains a byte-order mark, so no browser can log in"
    } else if login.contains(|c: char| c.is_control() || c == '\u{200b}' || (c.is_whitespace() && c != ' ')) {
        "contains an invisible character, which visitors are unlikely to type"
    } else if password.is_empty() {
        "has an empty password, so the user name alone admits visitors"
    } else if password.ends_with(' ') || login.starts_with(' ') {
        "begins or ends with a space, which visitors must type, too"
    } else if is_des_hash(password) {
        "may hold a hash from `htpasswd -d`; visitors must type the value itself, not the hashed password"
    } else {
        return None;
    })
}

/// Whether `text` has the form of a traditional `crypt` hash, whose last character encodes only four bits.
fn is_des_hash(text: &str) -> bool {
    text.len() == 13
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.' || b == b'/')
        && text.ends_with(|c: char| ".26AEIMQUYcgkosw".contains(c))
}

#[cfg(test)]
mod tests {
    use super::find_problem;

    #[test]
    fn finds_logins_that_do_not_work_as_intended() {
        for (login, expected) in [
            ("anna:pw\n", "line break"),
            ("anna:pw\r\n", "line break"),
            ("\u{feff}anna:pw", "byte-order mark"),
            ("a:b\nc:d\n", "only one user"),
            ("anna:pw\u{a0}", "invisible"),
            ("anna:", "empty password"),
            ("anna:pw ", "space"),
            ("anna:rqXexS6ZhobKA", "htpasswd"),
        ] {
            assert!(find_problem(login).is_some_and(|problem| problem.contains(expected)), "{login:?}");
        }
        for login in ["anna:pw", "Jo Doe:two wörds:", "anna:thirteenchar1"] {
            assert_eq!(find_problem(login), None, "{login:?}");
        }
    }
}
