//! The dashboard's error page.

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use tonic::{Code, Status};

use super::form::FormFields;
use crate::http::problem::http_status;

/// An error that is rendered as an HTML page.
#[derive(Clone, Debug)]
pub(super) struct PageError(pub(super) Status);

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

/// The rejected form, shown again so that the user can correct and resubmit it.
pub(super) struct RetryForm<'a> {
    pub(super) path: &'a str,
    pub(super) fields: &'a FormFields,
    /// A new idempotency key, because the corrected form is a different request.
    pub(super) key: String,
}

impl RetryForm<'_> {
    fn fields(&self) -> impl Iterator<Item = RetryField<'_>> {
        let submitted_fields =
            self.fields.with_prefix("").filter(|(name, _)| !matches!(*name, "key" | "ask"));
        submitted_fields.map(|(name, value)| RetryField { name, value })
    }
}

struct RetryField<'a> {
    name: &'a str,
    value: &'a str,
}

impl RetryField<'_> {
    /// Whether this is a hidden field, whose value comes from the page and not from the user.
    fn is_hidden(&self) -> bool {
        self.name == "word" || self.name.starts_with("was.")
    }

    fn is_secret(&self) -> bool {
        ["password", "secret", "_key", "url"].iter().any(|marker| self.name.contains(marker))
    }

    /// Whether the field needs a textarea, because an `input` element drops the newlines of what is pasted into it.
    fn is_multiline(&self) -> bool {
        self.name == "value" || self.value.contains('\n')
    }
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    message: &'a str,
    back_path: &'a str,
    retry_form: Option<RetryForm<'a>>,
}

impl PageError {
    /// Renders the error page with a link to `back_path`.
    pub(super) fn render(&self, back_path: &str) -> Response {
        self.render_with_form(back_path, None)
    }

    /// Like [`Self::render`], but also shows the rejected form.
    pub(super) fn render_with_form(&self, back_path: &str, retry_form: Option<RetryForm<'_>>) -> Response {
        let (status, title) = http_status(self.0.code());
        let title = match status.as_u16() {
            // "Conflict" would be misleading if an external operation was attempted and failed.
            _ if self.0.code() == Code::FailedPrecondition => "Action failed",
            400 => "Bad request",
            429 => "Too many requests",
            500 => "Internal server error",
            503 => "Service unavailable",
            _ => title,
        };
        let page = ErrorPage { title, message: self.0.message(), back_path, retry_form };
        (status, Html(page.render().unwrap_or_default())).into_response()
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let mut response = self.render("/");
        response.extensions_mut().insert(self);
        response
    }
}
