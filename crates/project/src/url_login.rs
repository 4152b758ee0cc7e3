//! Finds the login in a URL, as it is written. A URL library would reject or rewrite many connection strings, such
//! as those with several hosts or with unescaped passwords.

/// The text after a URL's `://`, in parts. A missing part is empty.
#[derive(Debug, PartialEq, Eq)]
pub struct UrlLogin<'a> {
    pub user: &'a str,
    pub password: &'a str,
    /// What follows the login, including its `@`.
    pub location: &'a str,
}

impl<'a> UrlLogin<'a> {
    /// Takes the text from after `://` to the end of the URL.
    #[must_use]
    pub fn parse(rest: &'a str) -> Self {
        // The login ends at the last `@` of the authority, or at a later one if the password has a slash.
        let authority = rest.split('/').next().unwrap_or(rest);
        let login_len = authority.rfind('@').or_else(|| rest.find('@').filter(|_| authority.contains(':')));
        let (login, location) = rest.split_at(login_len.unwrap_or(0));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        Self { user, password, location }
    }
}
