//! The page that asks before an action. It carries the form's input and the question that it showed. If the
//! question has changed by the time of the answer, the user is asked again.

use askama::Template;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use temps_core::releasing::Harm;
use temps_wire::proto::Comparison;

use super::input::{Input, TOKEN_FIELD};
use super::refusal::for_page;
use super::sealed::{open, seal};
use super::view::action_path;
use crate::dashboard::session::Session;
use crate::dashboard::{PageResult, render};
use crate::handlers::deployments::comparison::harm_to_proto;

/// The field that has the sealed [`Asked`].
pub(super) const ASKED_FIELD: &str = "form:asked";
/// The checkboxes that accept a harm.
const ACCEPT_FIELD: &str = "form:accept";

/// What an action is about to do.
#[derive(Default)]
pub(in crate::dashboard) struct Question {
    title: String,
    details: Vec<String>,
    comparison: Comparison,
    /// Not shown, but part of the fingerprint.
    target_id: String,
}

/// What the user has confirmed.
#[derive(Default)]
pub(in crate::dashboard) struct Answer {
    /// The names of the harms of the question's comparison.
    pub(in crate::dashboard) accept: Vec<String>,
    /// The newest deployment at the time of the comparison.
    pub(in crate::dashboard) seen: Option<u64>,
    /// The deployment to which the comparison rolls back.
    pub(in crate::dashboard) target: Option<u64>,
    /// Whether the same page has already sent the same input. The log then returns the first result again.
    pub(in crate::dashboard) is_repeated: bool,
}

/// A form that waits for its confirmation.
#[derive(Serialize, Deserialize)]
pub(super) struct Asked {
    pub(super) input: Input,
    fingerprint: String,
}

#[derive(Template)]
#[template(path = "confirm.html")]
struct ConfirmPage<'a> {
    question: &'a Question,
    comparison: &'a Comparison,
    /// Why the user is asked again.
    problem: Option<&'static str>,
    path: String,
    hidden: [(&'static str, String); 2],
    back_path: &'a str,
}

impl Question {
    /// `title` names the action and its target, without a question mark: "Remove the domain example.com".
    pub(in crate::dashboard) fn new(title: impl Into<String>) -> Self {
        Self { title: title.into(), ..Self::default() }
    }

    /// Adds a sentence about the consequences. It must not change with time alone, as an age does.
    pub(in crate::dashboard) fn detail(mut self, sentence: impl Into<String>) -> Self {
        self.details.push(sentence.into());
        self
    }

    /// Ties the answer to one object, so that it does not count for a later one of the same name.
    pub(in crate::dashboard) fn about(self, id: impl std::fmt::Debug) -> Self {
        Self { target_id: format!("{id:?}"), ..self }
    }

    /// Adds the differences between two releases. The user must accept each of its harms.
    pub(in crate::dashboard) fn comparing(self, comparison: Comparison) -> Self {
        Self { comparison, ..self }
    }

    /// Shows harms, each of which the user must accept.
    pub(in crate::dashboard) fn harming(self, harms: &[Harm]) -> Self {
        self.comparing(Comparison {
            harms: harms.iter().map(harm_to_proto).collect(),
            ..Comparison::default()
        })
    }

    /// Returns the answer that `submitted` gives to this question, or the reason to ask again.
    pub(super) fn answer(&self, asked: &Asked, submitted: &Input) -> Result<Answer, &'static str> {
        if asked.fingerprint != self.fingerprint() {
            return Err("Nothing was changed, because something else has changed since you were asked. \
                        This is what would happen now.");
        }
        let accept: Vec<_> = self.comparison.harms.iter().map(|harm| harm.name.clone()).collect();
        if !accept.iter().all(|name| submitted.all(ACCEPT_FIELD).contains(name)) {
            return Err("Nothing was changed. Accept each change that is marked below, or go back.");
        }
        let (seen, target) = (Some(self.comparison.newest_deployment), self.comparison.target);
        Ok(Answer { accept, seen, target, is_repeated: false })
    }

    pub(super) fn page(
        &self,
        session: &Session,
        form: &str,
        input: &Input,
        problem: Option<&'static str>,
    ) -> PageResult {
        let asked = seal(session, form, &Asked { input: input.clone(), fingerprint: self.fingerprint() })?;
        let mut page = render(&ConfirmPage {
            question: self,
            comparison: &self.comparison,
            problem,
            path: action_path(form),
            hidden: [(TOKEN_FIELD, session.forms.csrf_token.clone()), (ASKED_FIELD, asked)],
            back_path: &session.forms.page,
        })?;
        if problem.is_some() {
            *page.status_mut() = StatusCode::CONFLICT;
        }
        Ok(page)
    }

    fn fingerprint(&self) -> String {
        let Self { title, details, comparison, target_id } = self;
        hex::encode(Sha256::digest(format!("{:?}", (title, details, comparison, target_id))))
    }
}

impl Asked {
    pub(super) fn open(session: &Session, form: &str, submitted: &Input) -> Option<Self> {
        open(session, form, submitted.get(ASKED_FIELD))
    }
}

fn harm_text(text: &str) -> String {
    for_page(text).replace('`', "")
}
