//! The confirmation page for risky actions. It is the fallback for browsers that do not run the JavaScript
//! confirmation dialog.

use askama::Template;
use axum::response::{IntoResponse, Response};

use super::form::FormFields;
use super::{PageResult, referer_path, render};

#[derive(Template)]
#[template(path = "confirm_old.html")]
struct ConfirmPage<'a> {
    question: &'a str,
    path: &'a str,
    fields: Vec<(&'a str, &'a str)>,
    back_path: String,
}

/// Renders a confirmation page that resubmits the form. Returns `None` if the form needs no confirmation.
pub(super) fn confirmation_page(parts: &http::request::Parts, fields: &FormFields) -> Option<Response> {
    let question = Some(fields.get(CONFIRM_FIELD)).filter(|question| !question.is_empty())?;
    let (path, back_path) = (parts.uri.path(), referer_path(&parts.headers));
    let fields = fields.with_prefix("").filter(|(name, _)| *name != CONFIRM_FIELD).collect();
    let page: PageResult = render(&ConfirmPage { question, path, fields, back_path });
    Some(page.into_response())
}

/// Name of the form field that contains the confirmation prompt for the clicked button.
const CONFIRM_FIELD: &str = "ask";
