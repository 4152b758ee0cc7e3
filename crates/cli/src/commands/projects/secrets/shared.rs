//! Sets one secret in several services, and applies it.

use std::time::Duration;

use serde_json::json;
use temps_deploy::outcome::{WaitOptions, WaitUntil};
use temps_deploy::risks;
use temps_deploy::screen::ConfirmMode;
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{GetSettingsRequest, NewSecret, RestartRequest, SetSecretsRequest};

use crate::commands::Console;
use crate::commands::deployments::in_order::{self, Step};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::Targets;

const WAIT: WaitOptions =
    WaitOptions { until: WaitUntil::Finished, timeout: Duration::from_secs(15 * 60), json_events: false };

pub(super) async fn set(
    console: &mut Console,
    targets: &Targets,
    secret: NewSecret,
    restarts: bool,
) -> Result<Code, Failure> {
    let ((projects, environment), client) = (console.targets(targets)?, console.client()?);
    let change = |project: &String| SetSecretsRequest {
        project: project.clone(),
        environment: environment.clone(),
        set: vec![secret.clone()],
        ..Default::default()
    };
    let restart = |project: &String| RestartRequest {
        project: project.clone(),
        environment: environment.clone(),
        ..Default::default()
    };
    let mut live = Vec::new();
    for project in &projects {
        let request = GetSettingsRequest { project: project.clone(), environment: environment.clone() };
        let deployment = client.send(&request, Api::get_settings).await?.deployment;
        // A restart would start a stopped environment.
        if restarts && !risks::warn_if_stopped(&mut console.screen, &client, project, &environment).await {
            live.extend(deployment.map(|number| (project, number)));
        }
        // This needs the same role as the change, so a missing one shows before any service has the new value.
        if let Err(error @ ClientError::Forbidden { .. }) =
            client.send(&restart(project), Api::compare_restart).await
        {
            return Err(error.into());
        }
    }
    let mut no_change = true;
    for (index, project) in projects.iter().enumerate() {
        let response = client.send(&change(project), Api::set_secrets).await;
        let hint = || format!("{} and the services after it still have the old value", projects[index]);
        no_change &= response.map_err(|error| Failure::from(error).help(hint()))?.no_change;
    }
    let summary = escape(&format!("Set {} in {} ({environment}).", secret.name, projects.join(", ")));
    if live.is_empty() {
        let value = json!({ "set": [secret.name], "removed": [], "no_change": no_change });
        return console
            .print_result(&value, &format!("{summary} The change takes effect with the next deployment."));
    }
    console.screen.note(&summary);
    let mut steps = Vec::new();
    for (project, deployment) in live {
        let request = restart(project);
        let changes = client.send(&request, Api::compare_restart).await?.values;
        let is_outdated = changes.iter().any(|value| value.name == secret.name);
        steps.push((
            project.clone(),
            if is_outdated { Step::Restart(request) } else { Step::Done(deployment) },
        ));
    }
    // The value has come from stdin, so nobody could answer a question.
    in_order::run(console, steps, &environment, ("", ConfirmMode::AssumeYes), WAIT).await
}
