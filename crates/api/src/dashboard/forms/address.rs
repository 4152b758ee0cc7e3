//! A URL that is not secret, but into which people paste credentials.

use super::value::Text;

/// A URL or a host without a login. A refused form returns without the login that it contained.
#[derive(Default)]
pub(in crate::dashboard) struct Address(pub(in crate::dashboard) String);

impl Text for Address {
    const IS_ADDRESS: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        if without_login(text) != text {
            return Err(
                "This must not contain credentials, so they were removed. Enter them in their own fields."
                    .to_owned(),
            );
        }
        Ok(Self(text.to_owned()))
    }

    fn format(&self) -> String {
        self.0.clone()
    }
}

/// Removes `user:password@`. The text need not be a valid URL: secret keys often contain an unescaped slash.
pub(super) fn without_login(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |offset| offset + "://".len()));
    let is_login = |login: &str| {
        let user = login.split_once(':').map_or(login, |(user, _)| user);
        login.trim() != "git" && !user.contains('/')
    };
    match rest.rsplit_once('@') {
        Some((login, address)) if is_login(login) => format!("{scheme}{address}"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::without_login;

    #[test]
    fn removes_only_a_login() {
        for (text, expected) in [
            ("https://ann:secret@github.com/ann/shop", "https://github.com/ann/shop"),
            ("https://token@github.com/ann/shop", "https://github.com/ann/shop"),
            ("ann:se@cret@github.com/ann/shop", "github.com/ann/shop"),
            ("s3://key:se/cret@bucket/temps", "s3://bucket/temps"),
        ] {
            assert_eq!(without_login(text), expected);
        }
        for text in ["git@github.com:ann/shop", "s3://bucket/a@b", "/mnt/a:b@c", "localhost:5000"] {
            assert_eq!(without_login(text), text);
        }
    }
}
