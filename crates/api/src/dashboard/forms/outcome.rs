//! What an action did, and how the next page learns it.
//!
//! A notice travels in the query, and a new secret in a cookie that its page deletes, so a reload neither repeats
//! the action nor shows the secret again.

use askama::Template;
use axum::response::{IntoResponse, Redirect, Response};
use http::header::SET_COOKIE;
use http::{HeaderMap, Uri};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::sealed::{open, seal};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::{Session, cookie};
use crate::dashboard::{PageResult, render};

/// The query parameter that has the sealed notice.
const NOTICE_PARAMETER: &str = "done";
/// Keeps the URL within what browsers and proxies accept.
const MAX_NOTICE_BYTES: usize = 2_000;
pub(in crate::dashboard) const SECRET_PATH: &str = "/secret";
const SECRET_COOKIE: &str = "__Secure-temps-once";

/// The result of an action.
pub(in crate::dashboard) enum Done {
    Notice {
        text: String,
        path: Option<String>,
    },
    Secret {
        title: String,
        secret: String,
    },
    /// The action's own page, such as the output of a command.
    Page(Response),
}

/// The message at the top of a page about the form that led to it.
#[derive(Clone)]
pub(in crate::dashboard) struct Notice {
    pub(in crate::dashboard) text: String,
    pub(in crate::dashboard) is_refusal: bool,
}

#[derive(Serialize, Deserialize)]
struct NewSecret {
    title: String,
    secret: String,
    back_path: String,
}

#[derive(Template)]
#[template(path = "secret.html")]
struct SecretPage {
    layout: Layout,
    new: Option<NewSecret>,
}

impl Done {
    /// Returns to the form's page, which says what was done to which target.
    pub(in crate::dashboard) fn new(text: impl Into<String>) -> Self {
        Self::Notice { text: text.into(), path: None }
    }

    pub(in crate::dashboard) fn unchanged() -> Self {
        Self::new("Nothing was changed: everything was already as requested.")
    }

    /// Like [`Self::new`], unless the operation has reported that it changed nothing.
    pub(in crate::dashboard) fn unless(no_change: bool, text: impl Into<String>) -> Self {
        if no_change { Self::unchanged() } else { Self::new(text) }
    }

    /// Shows the notice on the page at `path` instead.
    pub(in crate::dashboard) fn at(mut self, next: impl Into<String>) -> Self {
        if let Self::Notice { path, .. } = &mut self {
            *path = Some(next.into());
        }
        self
    }

    pub(super) fn respond(self, session: &Session) -> PageResult {
        let page = &session.forms.page;
        match self {
            Self::Page(response) => Ok(response),
            Self::Notice { text, path } => {
                Ok(Redirect::to(&Notice::url(session, path.as_ref().unwrap_or(page), &text)?).into_response())
            }
            Self::Secret { title, secret } => {
                let sealed =
                    seal(session, SECRET_COOKIE, &NewSecret { title, secret, back_path: page.clone() })?;
                Ok(([(SET_COOKIE, secret_cookie(&sealed, 60))], Redirect::to(SECRET_PATH)).into_response())
            }
        }
    }
}

impl Notice {
    /// Returns the URL at which the page at `path` shows `text` to this session.
    pub(in crate::dashboard) fn url(session: &Session, path: &str, text: &str) -> Result<String, Status> {
        let notice = seal(session, NOTICE_PARAMETER, &&text[..text.floor_char_boundary(MAX_NOTICE_BYTES)])?;
        let separator = if path.contains('?') { '&' } else { '?' };
        Ok(format!("{path}{separator}{NOTICE_PARAMETER}={notice}"))
    }

    /// Returns the path and query of a page without its notice, and the sealed notice.
    pub(in crate::dashboard) fn split_from(uri: &Uri) -> (String, &str) {
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let split = ['?', '&'].iter().find_map(|c| target.split_once(&format!("{c}{NOTICE_PARAMETER}=")));
        let (page, sealed) = split.unwrap_or((target, ""));
        (page.to_owned(), sealed)
    }

    pub(in crate::dashboard) fn open(session: &Session, sealed: &str) -> Option<Self> {
        Some(Self { text: open(session, NOTICE_PARAMETER, sealed)?, is_refusal: false })
    }

    pub(super) fn refusal(status: &Status) -> Self {
        Self { text: status.message().to_owned(), is_refusal: true }
    }
}

/// Shows a newly created secret once.
pub(in crate::dashboard) async fn secret_page(headers: HeaderMap, session: Session) -> PageResult {
    let new = cookie(&headers, SECRET_COOKIE).and_then(|sealed| open(&session, SECRET_COOKIE, sealed));
    let page = render(&SecretPage { layout: Layout::new(&session, SECRET_PATH).await, new })?;
    Ok(([(SET_COOKIE, secret_cookie("", 0))], page).into_response())
}

fn secret_cookie(value: &str, seconds: u32) -> String {
    format!("{SECRET_COOKIE}={value}; Path={SECRET_PATH}; Secure; HttpOnly; SameSite=Lax; Max-Age={seconds}")
}
