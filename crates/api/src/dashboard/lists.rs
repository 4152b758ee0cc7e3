//! The page that shows a newly created secret.

use askama::Template;

use super::layout::Layout;

/// The secret is shown only once.
#[derive(Template)]
#[template(path = "secret_old.html")]
pub(super) struct SecretPage<'a> {
    pub(super) layout: Layout,
    pub(super) title: &'a str,
    pub(super) secret: &'a str,
    pub(super) back_path: &'a str,
}
