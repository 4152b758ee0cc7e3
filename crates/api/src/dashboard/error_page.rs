//! The dashboard's error page.

use askama::Template;
use axum::response::{Html, IntoResponse, Response};
use tonic::{Code, Status};

use super::forms::for_page;
use crate::http::problem::http_status;

/// An error that is rendered as an HTML page.
#[derive(Clone, Debug)]
pub(super) struct PageError(pub(super) Status);

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    message: &'a str,
    back_path: &'a str,
}

impl PageError {
    /// Renders the error page with a link to `back_path`.
    pub(super) fn render(&self, back_path: &str) -> Response {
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
        let page = ErrorPage { title, message: &for_page(self.0.message()), back_path };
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
