//! The forms that deploy a stored release again. Each first shows what it would change.

use temps_wire::proto::{Accepted, GetDeploymentRequest, RestartRequest, RollbackRequest};

use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(in crate::dashboard) struct RollBack(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Roll back").named(format!("Roll back {target} to the previous release"))
}

impl RollBack {
    fn request(&self) -> RollbackRequest {
        let Target { project, environment } = self.target.clone();
        RollbackRequest { project, environment, ..RollbackRequest::default() }
    }
}

impl Action for RollBack {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        ask_rollback(session, self.request()).await.map(Some)
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        roll_back(session, self.request(), answer).await
    }
}

async fn ask_rollback(session: &Session, request: RollbackRequest) -> Result<Question, Refusal> {
    let (context, caller) = (&session.context, || session.caller.clone());
    let mut title = format!("Roll back {}", Target::new(&request.project, &request.environment));
    let comparison = Operations::compare_rollback(context, caller(), request).await?;
    if let Some(number) = comparison.target {
        let detail = Operations::get_deployment(context, caller(), GetDeploymentRequest { number }).await?;
        title =
            format!("{title} to r{} (deployment #{number})", detail.deployment.unwrap_or_default().release);
    }
    Ok(Question::new(title).comparing(comparison))
}

async fn roll_back(session: &Session, request: RollbackRequest, answer: Answer) -> Result<Done, Refusal> {
    let target = Target::new(&request.project, &request.environment);
    // The default target can change without a new deployment, for example after an automatic rollback.
    let to = answer.target.or(request.to);
    let request = RollbackRequest { to, accept: answer.accept, seen: answer.seen, ..request };
    let accepted = Operations::rollback(&session.context, session.caller.clone(), request).await?;
    Ok(started(&accepted, &format!("roll back {target}")))
}

form! {
    pub(in crate::dashboard) struct Restart(target: &Target, label: &str) {
        target: Target = Field::hidden(target.clone()),
    } => Button::new(label).explained("Deploy the newest code again, with the current variables and settings")
}

impl Restart {
    fn request(&self) -> RestartRequest {
        let Target { project, environment } = self.target.clone();
        RestartRequest { project, environment, ..RestartRequest::default() }
    }
}

impl Action for Restart {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let comparison =
            Operations::compare_restart(&session.context, session.caller.clone(), self.request()).await?;
        let question = Question::new(format!("Restart {}", self.target))
            .detail("New instances replace the running ones, and get the current variables and settings.");
        Ok(Some(question.comparing(comparison)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request = RestartRequest { accept: answer.accept, seen: answer.seen, ..self.request() };
        let accepted = Operations::restart(&session.context, session.caller.clone(), request).await?;
        Ok(started(&accepted, &format!("restart {}", self.target)))
    }
}

/// Leads to the page of the deployment. `purpose` completes "was started to".
pub(super) fn started(accepted: &Accepted, purpose: &str) -> Done {
    let number = accepted.deployment;
    let text = match accepted.no_change {
        true => format!("Nothing was changed: deployment #{number} already has this release."),
        false => format!("Deployment #{number} was started to {purpose}."),
    };
    Done::new(text).at(format!("/deployments/{number}"))
}
