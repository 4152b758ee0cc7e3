//! The forms that take an environment offline and bring it back: stop, start, removal and maintenance mode.

use temps_core::releasing::Scaling;
use temps_core::workload::Workload;
use temps_wire::proto::{
    EnvironmentStatus, HostName, Maintenance, RemoveEnvironmentRequest, SetMaintenanceRequest,
    StartEnvironmentRequest, StatusRequest, StopEnvironmentRequest,
};
use temps_wire::states::Standing;

use super::{load_to_change, scaling};
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct StopEnvironment(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Stop").named(format!("Stop {target}"))
}

impl Action for StopEnvironment {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (env, _) = load_to_change(session, &self.target).await?;
        if env.standing() == Some(Standing::Stopped) {
            return Err(Refusal::outdated(format!("{} is already stopped", self.target)));
        }
        let mut question = Question::new(format!("Stop {}", self.target)).detail(
            "Visitors get status 503 until you start it. Domains, variables, settings and volumes are kept.",
        );
        if let Some(deployment) = env.live {
            question = question.detail(format!("Deployment #{} is cancelled.", deployment.number));
        }
        Ok(Some(question.harming(&scaling::harms(session, &self.target, Scaling::Stop))))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = StopEnvironmentRequest { project, environment, accept: answer.accept };
        let response = session.call(Operations::stop_environment, request).await?;
        let mut sentences =
            vec![format!("{} will stop once its in-flight requests have finished.", self.target)];
        sentences
            .extend(response.cancelled.iter().map(|number| format!("Deployment #{number} was cancelled.")));
        Ok(Done::unless(response.no_change, sentences.join(" ")))
    }
}

form! {
    pub(super) struct StartEnvironment(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::main("Start").named(format!("Start {target}"))
}

impl Action for StartEnvironment {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = StartEnvironmentRequest { project, environment, empty_volumes: false };
        let response = session.call(Operations::start_environment, request).await?;
        Ok(Done::unless(response.no_change, format!("{} is starting.", self.target)))
    }
}

form! {
    pub(super) struct StartWithEmptyVolumes(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Start with empty volumes")
}

impl Action for StartWithEmptyVolumes {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (env, _) = load_to_change(session, &self.target).await?;
        if env.standing() != Some(Standing::Stopped) || env.outage.is_none() {
            return Err(Refusal::outdated(format!("{} no longer waits for lost volumes", self.target)));
        }
        let question = Question::new(format!("Start {} with empty volumes", self.target));
        Ok(Some(question.detail("The application starts without the data of its lost volumes.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = StartEnvironmentRequest { project, environment, empty_volumes: true };
        let response = session.call(Operations::start_environment, request).await?;
        Ok(Done::unless(response.no_change, format!("{} is starting with empty volumes.", self.target)))
    }
}

form! {
    pub(super) struct RemoveEnvironment(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Remove").named(format!("Remove {target}"))
}

impl Action for RemoveEnvironment {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Target { project, environment } = &self.target;
        let (env, exists) = load_to_change(session, &self.target).await?;
        if !exists || env.standing() == Some(Standing::Removing) {
            return Err(Refusal::outdated(format!("somebody has already removed {}", self.target)));
        }
        let state = session.context.ledger.state();
        let stored = state.environment(project, environment);
        let is_preview = stored.is_some_and(|env| matches!(Workload::of(&state, env), Workload::Preview));
        let mut question = Question::new(format!("Permanently remove {}", self.target))
            .about(stored.map(|env| env.id))
            .detail("Its releases, history, variables, secrets, settings and certificates are deleted.")
            .detail(if is_preview {
                "Its volumes are deleted too."
            } else {
                "Its volumes stay on their node."
            });
        let status = session.call(Operations::status, StatusRequest::default()).await?;
        let is_link = |name: &HostName| name.project == *project && name.environment == *environment;
        let has_link =
            |other: &&EnvironmentStatus| other.project != *project && other.names.iter().any(is_link);
        for other in status.environments.iter().filter(has_link) {
            question = question
                .detail(format!("This breaks the link from {} / {}.", other.project, other.environment));
        }
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = RemoveEnvironmentRequest { project, environment };
        let response = session.call(Operations::remove_environment, request).await?;
        let mut sentences = vec![format!("{} is being removed.", self.target)];
        sentences.extend(response.volumes.iter().map(|volume| match &volume.name {
            Some(name) => format!("The volume {name} stays on {}.", volume.node),
            None => format!("Its volumes stay on {}.", volume.node),
        }));
        Ok(Done::unless(response.no_change, sentences.join(" ")).at("/"))
    }
}

form! {
    pub(super) struct StartMaintenance(target: &Target) {
        target: Target = Field::hidden(target.clone()),
        message: Option<String> = Field::text("Message to visitors").example("Back in ten minutes"),
    } => Button::danger("Start maintenance")
}

impl Action for StartMaintenance {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if load_to_change(session, &self.target).await?.0.maintenance.is_some() {
            return Err(Refusal::outdated(format!("{} is already in maintenance mode", self.target)));
        }
        let message = self.message.as_ref().map(|text| format!(" with “{text}”")).unwrap_or_default();
        let question = Question::new(format!("Start maintenance of {}", self.target));
        Ok(Some(question.detail(format!("Visitors get status 503{message} until you end maintenance."))))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let maintenance = Maintenance { message: self.message.unwrap_or_default(), ..Maintenance::default() };
        let no_change = set_maintenance(session, &self.target, Some(maintenance)).await?;
        Ok(Done::unless(
            no_change,
            format!("{} is in maintenance mode: visitors get status 503.", self.target),
        ))
    }
}

form! {
    pub(super) struct EndMaintenance(target: &Target, maintenance: &Maintenance) {
        target: Target = Field::hidden(target.clone()),
        message: Option<String> = Field::hidden(Some(maintenance.message.clone())),
    } => Button::main("End maintenance")
}

impl Action for EndMaintenance {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let current = load_to_change(session, &self.target).await?.0.maintenance;
        if current.is_some_and(|current| current.message.trim() != self.message.unwrap_or_default()) {
            return Err(Refusal::outdated("somebody has started maintenance with another message"));
        }
        let no_change = set_maintenance(session, &self.target, None).await?;
        Ok(Done::unless(no_change, format!("The maintenance of {} has ended.", self.target)))
    }
}

/// Returns `true` if nothing was changed.
async fn set_maintenance(
    session: &Session,
    target: &Target,
    maintenance: Option<Maintenance>,
) -> Result<bool, Refusal> {
    let Target { project, environment } = target.clone();
    let request = SetMaintenanceRequest { project, environment, maintenance, unset: Vec::new() };
    Ok(session.call(Operations::set_maintenance, request).await?.no_change)
}
