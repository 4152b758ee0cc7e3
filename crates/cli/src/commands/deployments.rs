//! `temps deployments`: lists, shows, watches and controls deployments.
//!
//! The submodules also hold `temps deploy`, `temps restart`, `temps run` and `temps exec`.

mod build_log;
mod control;
pub(super) mod deploy;
pub(super) mod exec;
pub(super) mod in_order;
mod lookup;
pub(super) mod metrics;
mod redeploy;
mod restart;
mod rollback;
mod wait;
pub(super) mod why;

use std::time::Duration;

use serde_json::json;
use temps_core::text;
use temps_deploy::outcome::describe_override;
use temps_wire::client::Api;
use temps_wire::proto::{Deployment, Instance, ListDeploymentsRequest};
use temps_wire::wording::{commit, releases, responses, timings};

use super::project_argument::WithProject;
use super::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::screen::{Table, escape};
use crate::settings::{ConfirmArgs, Filter};
use crate::{json, summary, timeline, watch};

use control::Action;
use lookup::DeploymentArgs;
pub(super) use restart::{RestartArgs, restart};
pub(super) use rollback::{RollbackArgs, rollback};
pub(super) use wait::WaitArgs;
use wait::report_or_wait;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum DeploymentsCommand {
    /// List deployments, newest first
    #[command(visible_alias = "ls")]
    List {
        /// The project (same as -p NAME)
        #[arg(value_name = "PROJECT", conflicts_with = "project")]
        name: Option<String>,
        #[command(flatten)]
        filter: Filter,
        /// Number of most recent deployments to show
        #[arg(long, value_name = "N", default_value_t = 20)]
        limit: u32,
    },
    /// Show a deployment's status and the reason for it
    Show {
        #[command(flatten)]
        deployment: DeploymentArgs,
    },
    /// Follow a deployment until it finishes; the exit code indicates the result
    #[command(after_help = EXIT_CODES_HELP)]
    Watch {
        #[command(flatten)]
        deployment: DeploymentArgs,
        /// How long to wait; the deployment continues after a timeout
        #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_duration)]
        timeout: Duration,
        /// Return as soon as the release is live; the cluster continues to monitor it
        #[arg(long)]
        until_live: bool,
    },
    /// Print the events of a deployment
    Timeline {
        #[command(flatten)]
        deployment: DeploymentArgs,
    },
    /// Print error rates, response times and failed requests for the old and new release
    Metrics {
        #[command(flatten)]
        deployment: DeploymentArgs,
    },
    /// Explain why an instance was started, removed from routing or stopped
    #[command(after_help = "Example:\n  temps deployments why i7")]
    Why {
        /// The instance, such as i7
        #[arg(value_name = "INSTANCE", value_parser = why::parse_instance_id)]
        instance: u64,
    },
    /// Print a deployment's build log
    #[command(
        after_help = "For the logs of the application itself, see `temps logs`.\n\nExample:\n  temps deployments logs 42 --tail 50"
    )]
    Logs {
        #[command(flatten)]
        deployment: DeploymentArgs,
        /// Stream the log until the build finishes
        #[arg(short, long)]
        follow: bool,
        /// Number of lines to show from the end of the log; defaults to all
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        tail: Option<u32>,
    },
    /// Deploy the same source again, with the current settings and variables
    Redeploy(redeploy::RedeployArgs),
    /// Cancel a deployment and roll back to the previous release
    Cancel {
        #[command(flatten)]
        deployment: DeploymentArgs,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Pause a deployment after its current step
    Pause(DeploymentArgs),
    /// Resume a paused deployment
    Resume(DeploymentArgs),
    /// Go on to the next step of a canary without waiting
    SkipWait {
        #[command(flatten)]
        deployment: DeploymentArgs,
        /// Skip the waits at all remaining steps
        #[arg(long)]
        all: bool,
    },
    /// Keep a live release that is still being watched
    #[command(
        after_help = "This ends the watch of the deployment's release, even after the deployment. The release then counts as good, and\n\
        is not rolled back automatically. `temps status --check` still reports failing requests."
    )]
    Keep(DeploymentArgs),
    /// Does what `skip-wait` or `keep` would, whichever applies at the moment
    #[command(hide = true)]
    Promote {
        #[command(flatten)]
        deployment: DeploymentArgs,
        /// Skip the waits at all remaining steps
        #[arg(long)]
        all: bool,
    },
    /// The same as `temps rollback`
    #[command(hide = true)]
    Rollback(WithProject<RollbackArgs>),
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct NoRollbackArgs {
    /// Do not roll back automatically if the release fails after it has gone live
    #[arg(long)]
    pub(super) no_rollback: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct AcceptArgs {
    /// Make a change that is otherwise refused, such as no-password or older-commit; the refusal gives the name
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) accept: Vec<String>,
}

// The flags of `temps restart` and `temps deployments redeploy`.
#[derive(Clone, Debug, clap::Args)]
struct RepeatArgs {
    /// Build again with current base images and no cache. For a prebuilt image, pull its tag again
    #[arg(long)]
    rebuild: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
    #[command(flatten)]
    waiting: WaitArgs,
    #[command(flatten)]
    no_rollback: NoRollbackArgs,
    #[command(flatten)]
    accept: AcceptArgs,
}

pub(super) const EXIT_CODES_HELP: &str = "Exit codes:\n  0    live\n  3    failed or cancelled; the previous release is live\n  \
    4    failed and not rolled back, or paused\n  5    timed out; the deployment continues\n  6    refused, or another deployment is in progress or has superseded this one\n  \
    7    not logged in or permission denied\n  8    no node reachable, or no quorum\n  130  interrupted; the deployment continues";

pub(super) async fn run(console: &mut Console, command: DeploymentsCommand) -> Result<Code, Failure> {
    match command {
        DeploymentsCommand::List { name, filter, limit } => {
            console.settings.positional_project = name;
            list(console, &filter, limit).await
        }
        DeploymentsCommand::Show { deployment } => {
            let number = deployment.number(console).await?;
            show(console, number).await
        }
        DeploymentsCommand::Watch { deployment, timeout, until_live } => {
            let number = deployment.number(console).await?;
            wait::watch(console, number, timeout, until_live).await
        }
        DeploymentsCommand::Logs { deployment, follow, tail } => {
            let number = deployment.number(console).await?;
            build_log::show(console, number, follow, tail).await
        }
        DeploymentsCommand::Why { instance } => why::run(console, instance).await,
        DeploymentsCommand::Timeline { deployment } => {
            let number = deployment.number(console).await?;
            show_timeline(console, number).await
        }
        DeploymentsCommand::Metrics { deployment } => {
            let number = deployment.number(console).await?;
            metrics::show(console, number).await
        }
        DeploymentsCommand::Redeploy(args) => redeploy::run(console, args).await,
        DeploymentsCommand::Cancel { deployment, consent } => {
            control::cancel(console, &deployment, consent).await
        }
        DeploymentsCommand::Pause(deployment) => control::send(console, &deployment, Action::Pause).await,
        DeploymentsCommand::Resume(deployment) => control::send(console, &deployment, Action::Resume).await,
        DeploymentsCommand::SkipWait { deployment, all } => {
            control::send(console, &deployment, Action::SkipWait { all }).await
        }
        DeploymentsCommand::Keep(deployment) => control::send(console, &deployment, Action::Keep).await,
        DeploymentsCommand::Promote { deployment, all } => {
            control::send(console, &deployment, Action::Promote { all }).await
        }
        DeploymentsCommand::Rollback(args) => {
            let args = args.apply(console);
            rollback(console, args).await
        }
    }
}

async fn list(console: &mut Console, filter: &Filter, limit: u32) -> Result<Code, Failure> {
    let (project, environment) = console.filter(filter)?;
    let request = ListDeploymentsRequest { project, environment, limit };
    let response = console.client()?.send(&request, Api::list_deployments).await?;
    let mut table = Table::new([
        "ID",
        "PROJECT",
        "ENVIRONMENT",
        "KIND",
        "RELEASE",
        "PHASE",
        "BY",
        "CREATED",
        "DURATION",
        "SOURCE",
        "IMAGE",
        "COMMIT",
    ]);
    for d in &response.deployments {
        let created_at = timeline::format_date(d.created_ms, &console.screen.options.zone);
        table.add_row([
            format!("#{}", d.number),
            d.project.clone(),
            d.environment.clone(),
            d.kind.clone(),
            releases::name(d),
            summary::format_phase(d),
            d.by.clone(),
            created_at,
            text::duration(d.duration_ms),
            d.source.clone(),
            short_image_id(&d.image).to_owned(),
            d.commit.as_ref().map(|commit| escape(&commit::format_summary(commit))).unwrap_or_default(),
        ]);
    }
    let deployments: Vec<_> = response.deployments.iter().map(json::deployment).collect();
    console.print_result(&json!({ "deployments": deployments }), &table.render())
}

async fn show(console: &mut Console, number: u64) -> Result<Code, Failure> {
    let client = console.client()?;
    let detail = watch::get_deployment(&client, number).await?;
    let failure = temps_deploy::failure::fetch(&client, &detail).await;
    if console.screen.is_json() {
        console.screen.print_json(&json::deployment_detail(&detail, failure.as_ref()))?;
        return Ok(Code::Success);
    }
    let d = detail.deployment.clone().unwrap_or_default();
    console.screen.print(&summary::render(&detail, failure.as_ref()))?;
    console.screen.print("")?;
    console
        .screen
        .print(&render_details(&d, &timeline::format_date(d.created_ms, &console.screen.options.zone)))?;
    if let Some(text) = detail.comparison.as_ref().and_then(temps_deploy::review::render) {
        console.screen.print(&format!("\n{text}"))?;
    }
    if !detail.instances.is_empty() {
        console.screen.print(&format!("\n{}", render_instances(&detail.instances)))?;
    }
    Ok(Code::Success)
}

pub(super) fn render_instances(instances: &[Instance]) -> String {
    let mut table = Table::new(["INSTANCE", "PROCESS", "NODE", "RELEASE", "STATE", "LAST CHECK"]);
    for i in instances {
        let last_check = responses::last_result(i).to_owned();
        let release = format!("r{}", i.release);
        table.add_row([
            i.id.clone(),
            i.process.clone(),
            i.node.clone(),
            release,
            i.state.clone(),
            last_check,
        ]);
    }
    table.render()
}

fn render_details(d: &Deployment, created_at: &str) -> String {
    let change = match d.from_release {
        // A release becomes current only when its watch period ends.
        Some(previous) if previous == d.release => format!("Restores  r{previous}"),
        Some(previous) => format!("Replaces  r{previous} with {}", releases::name(d)),
        None => format!("Replaces  no release with {}", releases::name(d)),
    };
    let rollback_text = if d.rollback_target { "yes" } else { "no" };
    let mut lines = vec![
        format!("  Created   {created_at} by {}", escape(&d.by)),
        format!("  {change}"),
        format!("  Took      {}", text::duration(d.duration_ms)),
    ];
    lines.extend(timings::format_stages(d).map(|stages| format!("  Stages    {stages}")));
    for (name, value) in [
        ("Paused by", &d.paused),
        ("Source", &d.source),
        ("Image", &d.image),
        ("Verdict", &d.verdict.replace('_', " ")),
    ] {
        if !value.is_empty() {
            lines.push(format!("  {name:<9} {}", escape(value)));
        }
    }
    lines.extend(
        d.commit.as_ref().map(|commit| format!("  Commit    {}", escape(&commit::format_summary(commit)))),
    );
    lines.extend(d.covered.iter().map(|setting| format!("  Setting   {}", describe_override(setting))));
    lines.push(format!("  Available as a rollback target: {rollback_text}"));
    lines.extend(crate::waits::format_lines(&d.waiting));
    lines.join("\n")
}

/// Shortens an image ID to its first 12 hex digits.
fn short_image_id(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..12).unwrap_or(digits)
}

async fn show_timeline(console: &mut Console, number: u64) -> Result<Code, Failure> {
    let detail = watch::get_deployment(&console.client()?, number).await?;
    if console.screen.is_json() {
        let events: Vec<_> = detail.events.iter().map(json::event).collect();
        console.screen.print_json(&json!({ "deployment": number, "events": events }))?;
        return Ok(Code::Success);
    }
    let (zone, colours) = (console.screen.options.zone.clone(), console.screen.options.stdout_colours);
    for event in &detail.events {
        console.screen.print(&timeline::format_event(event, &zone, colours))?;
    }
    Ok(Code::Success)
}
