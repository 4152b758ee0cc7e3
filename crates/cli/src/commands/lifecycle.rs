//! `temps stop`, `start` and `restart`, and `temps projects rm`.

use std::time::Duration;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{
    EnvironmentStatus, GetSettingsRequest, LifecycleChanged, ListProjectsRequest, RedeployRequest,
    RemainingVolume, RemoveEnvironmentRequest, RemoveProjectRequest, StartEnvironmentRequest, StatusRequest,
    StopEnvironmentRequest,
};

use super::Console;
use super::deployments::{Waiting, wait};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{Consent, PRODUCTION, Target};
use temps_project::names;

/// Time between two requests whether everything is gone.
const LOOK: Duration = Duration::from_millis(500);

/// Arguments of `stop`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Requests in progress finish first; new ones get 503. Domains, variables, settings and volumes stay.\n\n\
    Example:\n  temps stop -p shop -e staging"
)]
pub struct Stop {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    consent: Consent,
}

/// Arguments of `start`.
#[derive(Clone, Debug, clap::Args)]
pub struct Start {
    #[command(flatten)]
    target: Target,
    /// Start on empty volumes, after the node with its volumes was removed
    #[arg(long)]
    empty_volumes: bool,
}

/// Arguments of `restart`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "All instances are replaced as in every deployment, so no request fails. It is a new deployment of the same\n\
    bundle or image, with the current variables and settings.\n\n\
    Exit codes are those of `temps deployments watch`."
)]
pub struct Restart {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    waiting: Waiting,
}

/// Arguments of `projects rm`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Running instances finish their requests first. Then releases, history, variables, settings and certificates\n\
    are deleted for good, and a connected repository is disconnected.\n\
    Volumes stay on their node, and the command lists them. A new project of the same name gets empty ones.\n\n\
    Examples:\n  temps projects rm shop\n  temps projects rm shop -e staging"
)]
pub struct Remove {
    /// The project
    #[arg(value_name = "PROJECT")]
    project: String,
    /// Only this environment of it
    #[arg(short, long, value_name = "NAME")]
    environment: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn stop(console: &mut Console, args: Stop) -> Result<Code, Failure> {
    let (project, environment) = (console.project(&args.target)?, console.environment(&args.target)?);
    let agreed = console.settings.agreed(args.consent);
    let question =
        format!("Stop {project} ({environment})? Its requests are answered with 503 until it is started.");
    console.screen.confirm(&question, agreed)?;
    let request = StopEnvironmentRequest { project, environment };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.stop_environment(request).await }
    };
    let no_change = console.client()?.call(call).await?.no_change;
    let StopEnvironmentRequest { project, environment } = request;
    if console.screen.is_json() {
        let value = json!({ "project": project, "environment": environment, "stopped": true, "no_change": no_change });
        console.screen.object(&value)?;
        return Ok(Code::Live);
    }
    let said =
        if no_change { "is stopped already" } else { "stops after its requests in progress have finished" };
    console.screen.say(&format!("{project} ({environment}) {said}."))?;
    console.screen.note(&format!("Start it again with  temps start -p {project} -e {environment}"));
    Ok(Code::Live)
}

pub(super) async fn start(console: &mut Console, args: Start) -> Result<Code, Failure> {
    let (project, environment) = (console.project(&args.target)?, console.environment(&args.target)?);
    let request = StartEnvironmentRequest { project, environment, empty_volumes: args.empty_volumes };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.start_environment(request).await }
    };
    let no_change = console.client()?.call(call).await?.no_change;
    let StartEnvironmentRequest { project, environment, .. } = request;
    if console.screen.is_json() {
        let value = json!({ "project": project, "environment": environment, "stopped": false, "no_change": no_change });
        console.screen.object(&value)?;
        return Ok(Code::Live);
    }
    let said = if no_change { "is not stopped" } else { "starts" };
    console.screen.say(&format!("{project} ({environment}) {said}."))?;
    Ok(Code::Live)
}

pub(super) async fn restart(console: &mut Console, args: Restart) -> Result<Code, Failure> {
    let (project, environment) = (console.project(&args.target)?, console.environment(&args.target)?);
    let agreed = console.settings.agreed(args.consent);
    let client = console.client()?;
    let request = GetSettingsRequest { project, environment };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.get_settings(request).await }
    };
    let brought = client.call(call).await?.deployment;
    let GetSettingsRequest { project, environment } = request;
    let Some(deployment) = brought else {
        return Err(Failure::other(format!("{project} ({environment}) has no release to restart"))
            .help("deploy one with `temps deploy`"));
    };
    console.screen.confirm(&format!("Restart all instances of {project} ({environment})?"), agreed)?;
    let accepted = client.call(|mut api| async move { api.redeploy(RedeployRequest { deployment }).await });
    wait(console, &accepted.await?, args.waiting).await
}

pub(super) async fn remove(console: &mut Console, args: Remove) -> Result<Code, Failure> {
    let Remove { project, environment, consent } = args;
    names::check("project", &project).map_err(Failure::usage)?;
    if let Some(name) = &environment {
        names::check("environment", name).map_err(Failure::usage)?;
    }
    let agreed = console.settings.agreed(consent);
    let going = environments(console, &project, environment.as_deref()).await?;
    let what =
        environment.as_ref().map_or_else(|| format!("project {project}"), |e| format!("{project} ({e})"));
    let question = question(&what, &going);
    match going.iter().any(|e| e.environment == PRODUCTION && e.release.is_some()) {
        true => console.screen.confirm_by_name(&question, &project, agreed)?,
        false => console.screen.confirm(&question, agreed)?,
    }
    let client = console.client()?;
    let LifecycleChanged { no_change, volumes, references } = match &environment {
        Some(environment) => {
            let request =
                RemoveEnvironmentRequest { project: project.clone(), environment: environment.clone() };
            let call = |mut api: Api| {
                let request = request.clone();
                async move { api.remove_environment(request).await }
            };
            client.call(call).await?
        }
        None => {
            let request = RemoveProjectRequest { project: project.clone() };
            let call = |mut api: Api| {
                let request = request.clone();
                async move { api.remove_project(request).await }
            };
            client.call(call).await?
        }
    };
    if going.iter().any(|e| !e.instances.is_empty()) {
        console.screen.note("Running instances finish first; the removal goes on if you interrupt this.");
    }
    while is_there(console, &project, environment.as_deref()).await? {
        tokio::time::sleep(LOOK).await;
    }
    if console.screen.is_json() {
        let volume =
            |v: &RemainingVolume| json!({ "environment": v.environment, "node": v.node, "name": v.name });
        let volumes: Vec<_> = volumes.iter().map(volume).collect();
        let value = json!({
            "project": project, "environment": environment, "removed": true, "no_change": no_change, "volumes": volumes,
            "references": references,
        });
        console.screen.object(&value)?;
    } else {
        console.screen.say(&format!("Removed {what}."))?;
        if !volumes.is_empty() {
            console
                .screen
                .say("These volumes keep their data until you run `docker volume rm NAME` on their node:")?;
        }
        for volume in &volumes {
            console.screen.say(&escape(&remaining(&project, volume)))?;
        }
        if !references.is_empty() {
            console
                .screen
                .say(&format!("These still name {project}, and apply to a new project of that name:"))?;
        }
        for reference in &references {
            console.screen.say(&format!("  {}", escape(reference)))?;
        }
    }
    Ok(Code::Live)
}

/// One line for a volume that stays.
fn remaining(project: &str, volume: &RemainingVolume) -> String {
    let RemainingVolume { environment, node, name } = volume;
    match name {
        Some(name) => format!("  {name} on {node}"),
        None => format!(
            "  those of {environment} on {node}, which cannot list them now; run there: docker volume ls \
             -f label=dev.temps.project={project} -f label=dev.temps.environment={environment}"
        ),
    }
}

/// The question before something is removed, with all that would go.
fn question(what: &str, going: &[EnvironmentStatus]) -> String {
    let one = |e: &EnvironmentStatus| {
        let running = match e.instances.len() {
            0 => "nothing runs".to_owned(),
            1 => "1 instance".to_owned(),
            n => format!("{n} instances"),
        };
        let hosts = if e.hosts.is_empty() { String::new() } else { format!(" at {}", e.hosts.join(", ")) };
        format!("{}: {running}{hosts}", e.environment)
    };
    let list: Vec<_> = going.iter().map(one).collect();
    let list = if list.is_empty() { String::new() } else { format!(" ({})", escape(&list.join("; "))) };
    format!("Remove {what}{list} with its releases, history, variables and certificates, for good?")
}

async fn environments(
    console: &Console,
    project: &str,
    environment: Option<&str>,
) -> Result<Vec<EnvironmentStatus>, Failure> {
    let request = StatusRequest {
        project: project.to_owned(),
        environment: environment.unwrap_or_default().to_owned(),
    };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.status(request).await }
    };
    Ok(console.client()?.call(call).await?.environments)
}

async fn is_there(console: &Console, project: &str, environment: Option<&str>) -> Result<bool, Failure> {
    let client = console.client()?;
    let known = client.call(|mut api| async move { api.list_projects(ListProjectsRequest {}).await }).await?;
    if !known.names.iter().any(|name| name == project) {
        return Ok(false);
    }
    let Some(environment) = environment else { return Ok(true) };
    let all = environments(console, project, None).await?;
    Ok(all.iter().any(|e| e.environment == environment))
}
