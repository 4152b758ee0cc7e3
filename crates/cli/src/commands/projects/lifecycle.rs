//! `temps stop` and `start`, and `temps projects rm`.

use std::time::Duration;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{
    EnvironmentStatus, LifecycleChanged, RemainingVolume, RemoveEnvironmentRequest, RemoveProjectRequest,
    StartEnvironmentRequest, StatusRequest, StopEnvironmentRequest,
};
use temps_wire::states::Standing;

use crate::commands::Console;
use crate::commands::deployments::AcceptArgs;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, PRODUCTION, Target};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of linked environments to list by name when asking the user to confirm a removal.
const MAX_NAMED_LINKS: usize = 10;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Requests in progress finish first; new ones get 503. Domains, variables, settings and volumes are kept.\n\
    A deployment that has not ended, even one in its watch period, is cancelled.\n\n\
    Example:\n  temps stop -p shop -e staging"
)]
pub struct StopArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    consent: ConfirmArgs,
    #[command(flatten)]
    accept: AcceptArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub struct StartArgs {
    #[command(flatten)]
    target: Target,
    /// Replace volumes that are missing, or were lost with their node, with empty volumes
    #[arg(long)]
    empty_volumes: bool,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Running instances finish their requests first. Then releases, history, variables, settings and certificates\n\
    are permanently deleted, and a connected repository is disconnected.\n\
    Volumes stay on their node, and the command lists them. A new project of the same name gets empty volumes.\n\
    Tokens, people and notification channels lose the project. A channel without another project is removed.\n\n\
    Examples:\n  temps projects rm shop\n  temps projects rm shop -e staging"
)]
pub struct RemoveArgs {
    /// The project
    #[arg(value_name = "PROJECT")]
    project: String,
    /// Remove only this environment [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    environment: Option<String>,
    /// Remove the whole project, even if a variable or your configuration selects an environment
    #[arg(long, conflicts_with = "environment")]
    all: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(in crate::commands) async fn stop(console: &mut Console, args: StopArgs) -> Result<Code, Failure> {
    let (project, environment) = console.target(&args.target)?;
    let question = format!(
        "Stop {project} ({environment})? Requests will get 503 until the environment is started again."
    );
    console.confirm(&question, args.consent)?;
    let request = StopEnvironmentRequest { project, environment, accept: args.accept.accept };
    let LifecycleChanged { no_change, cancelled, release, .. } =
        console.client()?.send(&request, Api::stop_environment).await?;
    let StopEnvironmentRequest { project, environment, .. } = request;
    let value = json!({ "project": project, "environment": environment, "stopped": true, "no_change": no_change, "cancelled": cancelled, "release": release });
    let status =
        if no_change { "is already stopped" } else { "will stop once its in-flight requests have finished" };
    let mut text = format!("{project} ({environment}) {status}.");
    for number in &cancelled {
        let next =
            release.map_or("there is no release to start".to_owned(), |id| format!("a start runs r{id}"));
        text += &format!("\nDeployment #{number} was cancelled; {next}.");
    }
    let hint = format!("Start it again with  temps start -p {project} -e {environment}");
    console.print_with_hint(&value, &text, &hint)
}

pub(in crate::commands) async fn start(console: &mut Console, args: StartArgs) -> Result<Code, Failure> {
    let (project, environment) = console.target(&args.target)?;
    let request = StartEnvironmentRequest { project, environment, empty_volumes: args.empty_volumes };
    let no_change = console.client()?.send(&request, Api::start_environment).await?.no_change;
    let StartEnvironmentRequest { project, environment, .. } = request;
    let value =
        json!({ "project": project, "environment": environment, "stopped": false, "no_change": no_change });
    let status = if no_change { "is not stopped" } else { "is starting" };
    console.print_result(&value, &format!("{project} ({environment}) {status}."))
}

pub(super) async fn remove(console: &mut Console, args: RemoveArgs) -> Result<Code, Failure> {
    let RemoveArgs { project, environment, all, consent } = args;
    let project = console.project(&Target { project: Some(project), environment: None })?;
    let environment = console.selected_environment(environment.as_deref())?.filter(|_| !all).map(|e| e.value);
    let confirm_mode = console.settings.confirm_mode(consent);
    let environments = fetch_environments(console, &project, environment.as_deref()).await?;
    let subject =
        environment.as_ref().map_or_else(|| format!("project {project}"), |e| format!("{project} ({e})"));
    let all_environments = fetch_environments(console, "", None).await?;
    let link_warning = link_warning(&all_environments, &project, environment.as_deref());
    let question = format!("{link_warning}{}", removal_prompt(&subject, &environments));
    match environments.iter().any(|e| e.environment == PRODUCTION && e.release.is_some()) {
        true => console.screen.confirm_by_name(&question, &project, confirm_mode)?,
        false => console.screen.confirm(&question, confirm_mode)?,
    }
    let client = console.client()?;
    let LifecycleChanged { no_change, volumes, references, revoked, .. } = match &environment {
        Some(environment) => {
            let request =
                RemoveEnvironmentRequest { project: project.clone(), environment: environment.clone() };
            client.send(&request, Api::remove_environment).await?
        }
        None => {
            let request = RemoveProjectRequest { project: project.clone() };
            client.send(&request, Api::remove_project).await?
        }
    };
    if environments.iter().any(|e| !e.instances.is_empty()) {
        console.screen.note(
            "Waiting for running instances to stop; the removal continues if you interrupt this command.",
        );
    }
    while is_being_removed(console, &project, environment.as_deref()).await? {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let volume_json =
        |v: &RemainingVolume| json!({ "environment": v.environment, "node": v.node, "name": v.name });
    let value = json!({
        "project": project, "environment": environment, "removed": true, "no_change": no_change,
        "volumes": volumes.iter().map(volume_json).collect::<Vec<_>>(), "references": references, "revoked": revoked,
    });
    let mut lines = vec![format!("Removed {subject}.")];
    if !volumes.is_empty() {
        lines.push(
            "These volumes keep their data for `temps volumes adopt`, until `temps volumes rm`:".to_owned(),
        );
    }
    lines.extend(volumes.iter().map(|volume| escape(&describe_volume(&project, volume))));
    if !revoked.is_empty() {
        lines.push(escape(&describe_revoked(&project, &revoked)));
    }
    if !references.is_empty() {
        lines.push(format!(
            "The following entries still refer to {project} and will apply to a new project with that name:"
        ));
    }
    lines.extend(references.iter().map(|reference| format!("  {}", escape(reference))));
    console.print_result(&value, &lines.join("\n"))
}

/// Formats the sentence about the tokens, people and channels that have lost a removed project.
pub(in crate::commands) fn describe_revoked(project: &str, revoked: &[String]) -> String {
    format!("Revoked the access to {project} of {}.", revoked.join(", "))
}

/// Formats an output line for a volume that remains on a node after the removal.
fn describe_volume(project: &str, volume: &RemainingVolume) -> String {
    let RemainingVolume { environment, node, name } = volume;
    match name {
        Some(name) => format!("  {name} on {node}"),
        None => format!(
            "  volumes of {environment} on {node} (names unavailable); list them on that node with: docker volume ls \
             -f label=dev.temps.project={project} -f label=dev.temps.environment={environment}"
        ),
    }
}

/// Returns a sentence that names the environments of other projects whose links the removal would break, or
/// nothing if there are none.
fn link_warning(all_environments: &[EnvironmentStatus], project: &str, environment: Option<&str>) -> String {
    let has_link = |source: &&EnvironmentStatus| {
        source.project != project
            && source.names.iter().any(|name| {
                name.project == project && environment.is_none_or(|removed| removed == name.environment)
            })
    };
    let mut sources: Vec<_> = all_environments
        .iter()
        .filter(has_link)
        .map(|e| format!("{} ({})", e.project, e.environment))
        .collect();
    if sources.is_empty() {
        return String::new();
    }
    if sources.len() > MAX_NAMED_LINKS {
        let unnamed_count = sources.split_off(MAX_NAMED_LINKS).len();
        sources.push(format!("and {unnamed_count} more"));
    }
    format!("This breaks the links from {}. ", escape(&sources.join(", ")))
}

/// Builds the confirmation prompt, which lists everything that would be removed.
fn removal_prompt(subject: &str, environments: &[EnvironmentStatus]) -> String {
    let describe = |e: &EnvironmentStatus| {
        let instance_count = match e.instances.len() {
            0 => "no instances".to_owned(),
            1 => "1 instance".to_owned(),
            n => format!("{n} instances"),
        };
        let hosts_text =
            if e.hosts.is_empty() { String::new() } else { format!(" at {}", e.hosts.join(", ")) };
        format!("{}: {instance_count}{hosts_text}", e.environment)
    };
    let descriptions: Vec<_> = environments.iter().map(describe).collect();
    let details = if descriptions.is_empty() {
        String::new()
    } else {
        format!(" ({})", escape(&descriptions.join("; ")))
    };
    // The volumes of a preview are deleted with it.
    let volumes =
        if environments.iter().any(|e| !e.preview) { "Any volumes stay on their nodes. " } else { "" };
    format!(
        "{volumes}Permanently remove {subject}{details} with its releases, history, variables and certificates?"
    )
}

async fn fetch_environments(
    console: &Console,
    project: &str,
    environment: Option<&str>,
) -> Result<Vec<EnvironmentStatus>, Failure> {
    let request = StatusRequest {
        project: project.to_owned(),
        environment: environment.unwrap_or_default().to_owned(),
    };
    Ok(console.client()?.send(&request, Api::status).await?.environments)
}

/// Returns whether the removal is unfinished. The name alone cannot tell, because it may be in use again.
async fn is_being_removed(
    console: &Console,
    project: &str,
    environment: Option<&str>,
) -> Result<bool, Failure> {
    Ok(fetch_environments(console, "", None).await?.iter().any(|e| {
        e.project == project
            && environment.is_none_or(|name| name == e.environment)
            && e.standing() == Some(Standing::Removing)
    }))
}
