//! The forms that deploy a stored release again. Each first shows what it would change.

use temps_core::model::RotatedSecrets;
use temps_project::file::PRODUCTION;
use temps_wire::proto::{
    Accepted, DeployRequest, Deployment, DeploymentDetail, RedeployRequest, RestartRequest, RollbackRequest,
};

use temps_wire::wording::releases;

use super::{find, target_of};
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Text, form};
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

form! {
    /// With `secrets`, it treats rotated secrets in the way that is not the default for this deployment.
    pub(super) struct RollBackTo(deployment: &Deployment, secrets: Option<&DeploymentDetail>) {
        deployment: u64 = Field::hidden(deployment.number),
        secrets: Option<RotatedSecrets> = Field::hidden(secrets.map(|detail| match detail.keeps_secrets {
            true => RotatedSecrets::Restore,
            false => RotatedSecrets::Keep,
        })),
    } => Button::danger(match secrets.map(|detail| (detail.keeps_secrets, detail.rotated_secrets.len())) {
        None => format!("Roll back to {}", releases::name(deployment)),
        Some((true, 1)) => "Roll back with the earlier secret".to_owned(),
        Some((true, _)) => "Roll back with the earlier secrets".to_owned(),
        Some((false, 1)) => "Roll back with the new secret".to_owned(),
        Some((false, _)) => "Roll back with the new secrets".to_owned(),
    })
}

impl Text for RotatedSecrets {
    fn parse(text: &str) -> Result<Self, String> {
        let found = [Self::Keep, Self::Restore].into_iter().find(|choice| choice.format() == text);
        found.ok_or_else(|| "Reload the page of the deployment.".to_owned())
    }

    fn format(&self) -> String {
        match self {
            Self::Keep => "keep".to_owned(),
            Self::Restore => "restore".to_owned(),
        }
    }
}

impl RollBackTo {
    async fn request(&self, session: &Session) -> Result<RollbackRequest, Refusal> {
        let Deployment { project, environment, number, .. } = find(session, self.deployment).await?.0;
        let keep_secrets = self.secrets.map(|secrets| secrets == RotatedSecrets::Keep);
        Ok(RollbackRequest {
            project,
            environment,
            to: Some(number),
            keep_secrets,
            ..RollbackRequest::default()
        })
    }
}

impl Action for RollBackTo {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        ask_rollback(session, self.request(session).await?).await.map(Some)
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        roll_back(session, self.request(session).await?, answer).await
    }
}

async fn ask_rollback(session: &Session, request: RollbackRequest) -> Result<Question, Refusal> {
    let title = format!("Roll back {}", Target::new(&request.project, &request.environment));
    let (to, keep_secrets) = (request.to, request.keep_secrets);
    let comparison = session.call(Operations::compare_rollback, request).await?;
    let Some(number) = comparison.target.or(to) else {
        return Ok(Question::new(title).comparing(comparison));
    };
    let (target, detail) = find(session, number).await?;
    let mut question =
        Question::new(format!("{title} to {} (deployment #{number})", releases::name(&target)));
    if !detail.rotated_secrets.is_empty() && !keep_secrets.unwrap_or(detail.keeps_secrets) {
        let names = detail.rotated_secrets.join(", ");
        question =
            question.detail(format!("This restores the earlier value of {names}, which may be revoked."));
    }
    Ok(question.comparing(comparison))
}

async fn roll_back(session: &Session, request: RollbackRequest, answer: Answer) -> Result<Done, Refusal> {
    let target = Target::new(&request.project, &request.environment);
    // The default target can change without a new deployment, for example after an automatic rollback.
    let to = answer.target.or(request.to);
    let request = RollbackRequest { to, accept: answer.accept, seen: answer.seen, ..request };
    let accepted = session.call(Operations::rollback, request).await?;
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
        let comparison = session.call(Operations::compare_restart, self.request()).await?;
        let question = Question::new(format!("Restart {}", self.target))
            .detail("New instances replace the running ones, and get the current variables and settings.");
        Ok(Some(question.comparing(comparison)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request = RestartRequest { accept: answer.accept, seen: answer.seen, ..self.request() };
        let accepted = session.call(Operations::restart, request).await?;
        Ok(started(&accepted, &format!("restart {}", self.target)))
    }
}

/// The ways to deploy the source of a deployment again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Plain,
    WithoutRollback,
    Rebuild,
}

impl Repeat {
    /// Returns the value in the form, the label of the button, and what it does.
    fn texts(self) -> [&'static str; 3] {
        match self {
            Self::Plain => {
                ["plain", "Redeploy", "Deploys this code again, with the current variables and settings."]
            }
            Self::WithoutRollback => [
                "no-rollback",
                "Redeploy without rollback",
                "Deploys this code again. Once it is live, it stays even if it fails.",
            ],
            Self::Rebuild => [
                "rebuild",
                "Rebuild",
                "Builds this code again without the cache, or pulls its image again, to get security updates.",
            ],
        }
    }
}

impl Text for Repeat {
    fn parse(text: &str) -> Result<Self, String> {
        let found =
            [Self::Plain, Self::WithoutRollback, Self::Rebuild].into_iter().find(|way| way.format() == text);
        found.ok_or_else(|| "Reload the page of the deployment.".to_owned())
    }

    fn format(&self) -> String {
        self.texts()[0].to_owned()
    }
}

form! {
    pub(super) struct Redeploy(deployment: &Deployment, way: Repeat) {
        deployment: u64 = Field::hidden(deployment.number),
        way: Repeat = Field::hidden(way),
    } => Button::new(way.texts()[1]).explained(way.texts()[2])
}

impl Redeploy {
    fn request(&self) -> RedeployRequest {
        RedeployRequest {
            deployment: self.deployment,
            rebuild: self.way == Repeat::Rebuild,
            no_rollback: self.way == Repeat::WithoutRollback,
            ..RedeployRequest::default()
        }
    }
}

impl Action for Redeploy {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let comparison = session.call(Operations::compare_redeploy, self.request()).await?;
        let deployment = find(session, self.deployment).await?.0;
        let verb = if self.way == Repeat::Rebuild { "Rebuild" } else { "Redeploy" };
        let (release, target) = (deployment.release, target_of(&deployment));
        let question =
            Question::new(format!("{verb} r{release} (deployment #{}) of {target}", self.deployment));
        Ok(Some(question.detail(self.way.texts()[2]).comparing(comparison)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request = RedeployRequest { accept: answer.accept, seen: answer.seen, ..self.request() };
        let accepted = session.call(Operations::redeploy, request).await?;
        Ok(started(&accepted, &format!("repeat deployment #{}", self.deployment)))
    }
}

form! {
    pub(super) struct DeployToProduction(deployment: &Deployment) {
        deployment: u64 = Field::hidden(deployment.number),
    } => Button::new("Deploy to production")
        .explained("Runs this build in production, with the settings, variables and secrets of production.")
}

impl DeployToProduction {
    async fn request(&self, session: &Session) -> Result<DeployRequest, Refusal> {
        let Deployment { project, number, .. } = find(session, self.deployment).await?.0;
        Ok(DeployRequest {
            project,
            environment: PRODUCTION.to_owned(),
            from: format!("#{number}"),
            ..DeployRequest::default()
        })
    }
}

impl Action for DeployToProduction {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let comparison = session.call(Operations::compare_deploy, self.request(session).await?).await?;
        let target = Target::new(&comparison.project, &comparison.environment);
        let question =
            Question::new(format!("Deploy the build of deployment #{} to {target}", self.deployment));
        Ok(Some(question.comparing(comparison)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let request =
            DeployRequest { accept: answer.accept, seen: answer.seen, ..self.request(session).await? };
        let target = Target::new(&request.project, &request.environment);
        let accepted = session.call(Operations::deploy, request).await?;
        Ok(started(&accepted, &format!("run the build of deployment #{} in {target}", self.deployment)))
    }
}

/// Leads to the page of the deployment. `purpose` completes "was started to".
pub(in crate::dashboard) fn started(accepted: &Accepted, purpose: &str) -> Done {
    let number = accepted.deployment;
    let text = match accepted.no_change {
        true => format!("Nothing was changed: deployment #{number} already has this release."),
        false => format!("Deployment #{number} was started to {purpose}."),
    };
    Done::new(text).at(format!("/deployments/{number}"))
}
