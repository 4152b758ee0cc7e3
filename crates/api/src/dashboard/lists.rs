//! Pages that consist of a list and a few forms: domains, notifications, previews, access control and the
//! audit log.

mod notifications;
mod previews;

use askama::Template;
use tonic::Status;

use super::PageResult;
use super::error_page::PageError;
use super::form::FormFields;
use super::layout::Layout;

pub(super) use notifications::{notifications_page, update_notifications};
pub(super) use previews::{previews_page, update_previews};

/// The page that shows a newly created secret. The secret is shown only once.
#[derive(Template)]
#[template(path = "secret_old.html")]
pub(super) struct SecretPage<'a> {
    pub(super) layout: Layout,
    pub(super) title: &'a str,
    pub(super) secret: &'a str,
    pub(super) back_path: &'a str,
}

fn unknown_action(action: &str) -> PageResult {
    Err(PageError(Status::not_found(format!("unknown action {action:?}"))))
}

/// Parses a port. Returns 0 for empty input.
fn parse_port(input: &str) -> Result<u32, Status> {
    match input {
        "" => Ok(0),
        input => {
            input.parse().map_err(|_| Status::invalid_argument(format!("{input:?} is not a valid port")))
        }
    }
}

/// Returns a PEM form field with LF line endings. Browsers submit CRLF.
fn pem_field(fields: &FormFields, name: &str) -> String {
    match fields.get(name) {
        "" => String::new(),
        text => text.replace("\r\n", "\n") + "\n",
    }
}
