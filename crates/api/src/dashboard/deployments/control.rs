//! The buttons that control a deployment in progress.
//!
//! What a button does depends on where the deployment is: the request that skips a wait would later keep the
//! release. Each form therefore carries the position that its page showed, and is refused once that has passed.

use temps_core::model::Phase;
use temps_wire::proto::{Accepted, CancelRequest, Deployment, PauseRequest, PromoteRequest, ResumeRequest};

use super::{find, target_of};
use crate::dashboard::format::deployment_status;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Text, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::result::ApiResult;

/// A deployment as its page showed it.
struct Shown {
    number: u64,
    position: String,
}

impl Text for Shown {
    fn parse(text: &str) -> Result<Self, String> {
        let shown = text.split_once(' ').and_then(|(number, position)| {
            Some(Self { number: number.parse().ok()?, position: position.to_owned() })
        });
        shown.ok_or_else(|| "Reload the page of the deployment.".to_owned())
    }

    fn format(&self) -> String {
        format!("{} {}", self.number, self.position)
    }
}

impl Shown {
    fn field(deployment: &Deployment) -> Field<Self> {
        Field::hidden(Self { number: deployment.number, position: deployment.position.clone() })
    }

    fn seen(&self) -> Option<String> {
        Some(self.position.clone())
    }

    /// Returns the deployment, unless it has moved on.
    async fn load(&self, session: &Session) -> Result<Deployment, Refusal> {
        let deployment = find(session, self.number).await?.0;
        if deployment.position == self.position {
            return Ok(deployment);
        }
        let status = deployment_status(&deployment).text;
        Err(Refusal::outdated(format!("deployment #{} has moved on ({status})", self.number)))
    }

    /// Reports the result of an operation. Both texts continue "Deployment #7".
    async fn report(
        &self,
        session: &Session,
        result: ApiResult<Accepted>,
        [changed, unchanged]: [&str; 2],
    ) -> Result<Done, Refusal> {
        let number = self.number;
        match result {
            Ok(Accepted { no_change: false, .. }) => {
                Ok(Done::new(format!("Deployment #{number} {changed}.")))
            }
            Ok(_) => Ok(Done::new(format!("Nothing was changed: deployment #{number} {unchanged}."))),
            // After other errors, such as a lost quorum, the command may still take effect.
            Err(status) if status.code() == tonic::Code::AlreadyExists => {
                self.load(session).await?;
                Err(status.into())
            }
            Err(status) => Err(status.into()),
        }
    }
}

form! {
    pub(super) struct PauseDeployment(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::new("Pause")
}

impl Action for PauseDeployment {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = PauseRequest { deployment: self.deployment.number, seen: self.deployment.seen() };
        let result = session.call(Operations::pause, request).await;
        self.deployment.report(session, result, ["pauses after its current step", "is already paused"]).await
    }
}

form! {
    pub(super) struct ResumeDeployment(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::main("Resume")
}

impl Action for ResumeDeployment {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = ResumeRequest { deployment: self.deployment.number, seen: self.deployment.seen() };
        let result = session.call(Operations::resume, request).await;
        self.deployment.report(session, result, ["was resumed", "is not paused"]).await
    }
}

form! {
    pub(super) struct SkipWait(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::new("Skip this wait").explained("Continue with the next step now")
}

impl Action for SkipWait {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = promote(session, &self.deployment, PromoteRequest::default()).await;
        let texts = ["continues with its next step", "is not waiting between steps"];
        self.deployment.report(session, result, texts).await
    }
}

form! {
    pub(super) struct SkipAllWaits(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::new("Skip all waits").explained("Continue without waiting at any step")
}

impl Action for SkipAllWaits {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = PromoteRequest { all: true, ..PromoteRequest::default() };
        let result = promote(session, &self.deployment, request).await;
        let texts = ["continues without waiting at any step", "has no waits left"];
        self.deployment.report(session, result, texts).await
    }
}

form! {
    pub(super) struct KeepRelease(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::new(format!("Keep r{}", deployment.release))
        .explained("Stop watching the release, so that it is not rolled back")
}

impl Action for KeepRelease {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let deployment = self.deployment.load(session).await?;
        if !deployment.promotable {
            return Err(Refusal::outdated(format!("r{} is no longer being watched", deployment.release)));
        }
        let question = Question::new(format!("Keep r{} of {}", deployment.release, target_of(&deployment)));
        Ok(Some(question.detail("Temps stops watching the release, and will not roll it back if it fails.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let result = promote(session, &self.deployment, PromoteRequest::default()).await;
        let texts = ["keeps its release, which will not be rolled back automatically", "is already kept"];
        self.deployment.report(session, result, texts).await
    }
}

async fn promote(session: &Session, shown: &Shown, request: PromoteRequest) -> ApiResult<Accepted> {
    let request = PromoteRequest { deployment: shown.number, seen: shown.seen(), ..request };
    session.call(Operations::promote, request).await
}

form! {
    pub(super) struct CancelDeployment(deployment: &Deployment) {
        deployment: Shown = Shown::field(deployment),
    } => Button::danger("Cancel").named(format!("Cancel deployment #{}", deployment.number))
}

impl Action for CancelDeployment {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let deployment = self.deployment.load(session).await?;
        let release = deployment.release;
        let consequence = match (deployment.phase(), deployment.from_release) {
            (Some(Phase::Queued), _) => "It has not started, so nothing else changes.".to_owned(),
            (_, None) => format!("r{release} is stopped, and there is no previous release to serve instead."),
            (Some(Phase::Watching), Some(previous)) if !deployment.promotable => format!(
                "r{previous} serves all requests again. But if the release command has begun to remove parts of the \
                 database schema, only that command is stopped, and r{release} stays."
            ),
            (_, Some(previous)) => format!("r{previous} serves all requests afterwards."),
        };
        let title = format!("Cancel deployment #{} of {}", deployment.number, target_of(&deployment));
        Ok(Some(Question::new(title).detail(consequence)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = CancelRequest { deployment: self.deployment.number, seen: self.deployment.seen() };
        let result = session.call(Operations::cancel, request).await;
        self.deployment.report(session, result, ["was cancelled", "is already being rolled back"]).await
    }
}
