//! The forms that change the number of instances.

use std::collections::BTreeMap;

use temps_core::releasing::{Harm, Scaling};
use temps_wire::proto::{EnvironmentStatus, ProcessStatus, ResetScaleRequest, ScaleRequest};
use temps_wire::states::Standing;

use super::load_to_change;
use crate::dashboard::choices::Target;
use crate::dashboard::forms::{Action, Answer, Button, Done, Edit, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct Scale(target: &Target, processes: &[ProcessStatus]) {
        target: Target = Field::hidden(target.clone()),
        instances: BTreeMap<String, Edit<u32>> = Field::each(processes.iter().map(|process| {
            let hint = process.file.map(|count| format!("{count} in temps.toml")).unwrap_or_default();
            (&process.name, Field::text(&process.name).value(process.wanted).hint(hint).edited())
        })),
    } => Button::new("Scale").folded("Change the number of instances")
}

impl Scale {
    fn counts(&self) -> BTreeMap<String, u32> {
        let edited = self.instances.iter().filter(|(_, count)| count.is_changed);
        edited.map(|(process, count)| (process.clone(), count.value)).collect()
    }
}

impl Action for Scale {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        for process in &load_running(session, &self.target).await?.processes {
            if let Some(count) = self.instances.get(&process.name) {
                count.check_stored(format!("instances.{}", process.name), &process.wanted)?;
            }
        }
        let counts = self.counts();
        let harms = harms(session, &self.target, Scaling::To(&counts));
        if harms.is_empty() && counts.values().all(|count| *count > 0) {
            return Ok(None);
        }
        let mut question = Question::new(format!("Scale {} to {}", self.target, describe(&counts)));
        for (process, _) in counts.iter().filter(|(_, count)| **count == 0) {
            question = question.detail(format!(
                "No instance of {process} will run, even after a deployment. If it serves HTTP, visitors get \
                 status 503."
            ));
        }
        Ok(Some(question.harming(&harms)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let instances = self.counts();
        if instances.is_empty() {
            return Ok(Done::unchanged());
        }
        let text = format!("{} is being scaled to {}.", self.target, describe(&instances));
        let Target { project, environment } = self.target;
        let request = ScaleRequest { project, environment, instances, accept: answer.accept };
        let response = session.call(Operations::scale, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

form! {
    pub(super) struct ResetScale(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::danger("Reset to temps.toml")
}

impl Action for ResetScale {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let processes = load_running(session, &self.target).await?.processes;
        let changes = processes.iter().filter_map(|ProcessStatus { name, wanted, file, .. }| {
            Some(format!("The number of instances of {name} goes from {wanted} to {}.", (*file)?))
        });
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            return Err(Refusal::outdated(format!("{} already has the counts of temps.toml", self.target)));
        }
        let question = Question::new(format!("Reset {} to the instance counts of temps.toml", self.target));
        let harms = harms(session, &self.target, Scaling::Reset(&[]));
        Ok(Some(changes.into_iter().fold(question, Question::detail).harming(&harms)))
    }

    async fn run(self, session: &Session, answer: Answer) -> Result<Done, Refusal> {
        let text = format!("{} has the instance counts of temps.toml again.", self.target);
        let Target { project, environment } = self.target;
        let request =
            ResetScaleRequest { project, environment, processes: Vec::new(), accept: answer.accept };
        let response = session.call(Operations::reset_scale, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

/// Returns the harms that the API would refuse. The caller must have checked the user's permissions.
pub(super) fn harms(session: &Session, target: &Target, scaling: Scaling<'_>) -> Vec<Harm> {
    scaling.harms(&session.context.ledger.state(), &target.project, &target.environment, &[])
}

/// Refuses an environment that does not run, because its status has 0 in place of each stored count.
async fn load_running(session: &Session, target: &Target) -> Result<EnvironmentStatus, Refusal> {
    let (env, _) = load_to_change(session, target).await?;
    match env.standing() {
        Some(Standing::Open) => Ok(env),
        _ => Err(Refusal::outdated(format!("{target} is no longer running"))),
    }
}

fn describe(counts: &BTreeMap<String, u32>) -> String {
    counts.iter().map(|(process, count)| format!("{process}={count}")).collect::<Vec<_>>().join(", ")
}
