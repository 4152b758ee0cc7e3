//! The handler of every form of a signed-in user.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::request::Parts;
use http::{Method, StatusCode};
use sha2::{Digest, Sha256};
use temps_identity::token::hashes_equal;
use tonic::Status;
use tower::ServiceExt;

use super::confirm::{ASKED_FIELD, Asked};
use super::input::{Input, NONCE_FIELD, PAGE_FIELD, TOKEN_FIELD};
use super::view::action_path;
use super::{Action, Answer, Notice, Refusal, Refused};
use crate::context::ApiContext;
use crate::dashboard::error_page::PageError;
use crate::dashboard::session::{Session, safe_redirect_path};
use crate::dashboard::{PageResult, pages};

pub(in crate::dashboard) trait FormRoutes {
    /// Accepts the form `A`.
    fn form<A: Action>(self) -> Self;
}

impl FormRoutes for Router<ApiContext> {
    fn form<A: Action>(self) -> Self {
        self.route(&action_path(A::NAME), post(submit::<A>))
    }
}

/// A form whose origin and CSRF token are valid.
struct Submission {
    parts: Parts,
    session: Session,
    has_quorum: bool,
    /// What this request contains: the form, or the answer to its question.
    submitted: Input,
    asked: Option<Asked>,
    /// Equal for two requests only if the same page has sent the same input twice.
    idempotency_key: String,
}

async fn submit<A: Action>(State(context): State<ApiContext>, request: Request) -> PageResult {
    let submission = match Submission::read(context, request, A::NAME).await {
        Ok(submission) => submission,
        Err(response) => return Ok(response),
    };
    match act::<A>(&submission).await {
        Ok(result) => result,
        Err(refusal) => {
            let refused = Refused::new::<A>(submission.input().clone(), refusal);
            submission.return_to_page(refused).await
        }
    }
}

async fn act<A: Action>(submission: &Submission) -> Result<PageResult, Refusal> {
    let Submission { session, submitted, asked, .. } = submission;
    if !submission.has_quorum && A::NEEDS_QUORUM {
        return Err(Status::unavailable("Nothing was changed, because this node has no quorum.").into());
    }
    let form = A::parse(submission.input())?;
    // After a double click, the first request has changed the state that the question is about. The second
    // one gets the result of the first.
    let is_repeated = submission.is_repeated();
    let question = if is_repeated { None } else { form.question(session).await? };
    let answer = match (question, asked) {
        (None, _) => Answer { is_repeated, ..Answer::default() },
        (Some(question), None) => return Ok(question.page(session, A::NAME, submitted, None)),
        (Some(question), Some(asked)) => match question.answer(asked, submitted) {
            Ok(answer) => answer,
            Err(problem) => return Ok(question.page(session, A::NAME, &asked.input, Some(problem))),
        },
    };
    Ok(form.run(session, answer).await?.respond(session))
}

impl Submission {
    async fn read(context: ApiContext, request: Request, form: &str) -> Result<Self, Response> {
        let (mut parts, body) = request.into_parts();
        // This reads fresh state if there is a quorum, so a sign-out or a reduced role on any node counts here.
        let mut session = Session::from_request_parts(&mut parts, &context).await?;
        let has_quorum = session.context.has_quorum == Some(true);
        session.context = context;
        let refuse = |status| PageError(status).into_response();
        let submitted = Input::read(&parts, body).await.map_err(refuse)?;
        let hash = |text: &str| hex::encode(Sha256::digest(text));
        let asked = Asked::open(&session, form, &submitted);
        if !hashes_equal(&hash(submitted.get(TOKEN_FIELD)), &hash(&session.forms.csrf_token))
            || (asked.is_none() && !submitted.get(ASKED_FIELD).is_empty())
        {
            let message = "the form was loaded in a different session; reload the page";
            return Err(refuse(Status::permission_denied(message)));
        }
        let input = asked.as_ref().map_or(&submitted, |asked| &asked.input);
        session.forms.page = safe_redirect_path(input.get(PAGE_FIELD)).to_owned();
        let idempotency_key = match input.get(NONCE_FIELD) {
            "" => format!("{:032x}", rand::random::<u128>()),
            _ => hash(&serde_json::to_string(&(form, &submitted)).unwrap_or_default()),
        };
        session.caller = session.caller.with_idempotency_key(&idempotency_key).map_err(refuse)?;
        Ok(Self { parts, session, has_quorum, submitted, asked, idempotency_key })
    }

    fn input(&self) -> &Input {
        self.asked.as_ref().map_or(&self.submitted, |asked| &asked.input)
    }

    fn is_repeated(&self) -> bool {
        let state = self.session.context.ledger.state();
        state.replies.iter().any(|(key, _)| key.contains(&self.idempotency_key))
    }

    /// Renders the form's page again with the refusal: in the form if the page still has it, and otherwise at
    /// the top.
    async fn return_to_page(self, refused: Refused) -> PageResult {
        let refused = Arc::new(refused);
        let mut page = self.render_page(refused.clone()).await;
        if page.is_some() && !refused.is_shown() {
            page = self.render_page(Notice::refusal(&refused.status())).await;
        }
        let mut page = page.ok_or_else(|| refused.status())?;
        *page.status_mut() = refused.http_status();
        Ok(page)
    }

    /// Returns `None` if the page is no longer available.
    async fn render_page(&self, extension: impl Clone + Send + Sync + 'static) -> Option<Response> {
        let mut parts = self.parts.clone();
        (parts.method, parts.uri) = (Method::GET, self.session.forms.page.parse().ok()?);
        parts.extensions.insert(extension);
        let router = pages().with_state(self.session.context.clone());
        let Ok(response) = router.oneshot(Request::from_parts(parts, Body::empty())).await;
        let content_type = response.headers().get(http::header::CONTENT_TYPE)?;
        (response.status() == StatusCode::OK && content_type.as_bytes().starts_with(b"text/html"))
            .then_some(response)
    }
}
