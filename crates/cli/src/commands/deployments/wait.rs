//! Waits for a deployment and reports its outcome.

use std::time::Duration;

use serde_json::json;
use temps_core::model::Phase;
use temps_wire::proto::{Accepted, DeploymentDetail};
use temps_wire::wording::timings;

use super::print_overrides;
use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::screen::{Tone, escape};
use crate::watch::{EventOutput, FollowOptions, Site, follow, get_deployment, wait_for_interrupt};
use crate::{json, summary};

/// Flags that control whether and how long to wait for a deployment.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(in crate::commands) struct WaitArgs {
    /// Return as soon as the cluster has accepted the deployment
    #[arg(long)]
    pub(in crate::commands) detach: bool,
    /// Return as soon as the release is live; the cluster keeps watching it
    #[arg(long, conflicts_with = "detach")]
    pub(in crate::commands) until_live: bool,
    /// How long to wait; the deployment continues after a timeout
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_duration)]
    pub(in crate::commands) timeout: Duration,
    /// With --json, print one line per event instead of a single object at the end
    #[arg(long, conflicts_with = "detach")]
    pub(in crate::commands) watch: bool,
}

/// Runs `temps deployments watch`.
pub(super) async fn watch(
    console: &mut Console,
    number: u64,
    timeout: Duration,
    until_live: bool,
) -> Result<Code, Failure> {
    let mode = if console.screen.is_json() { EventOutput::Json } else { EventOutput::Text };
    // Do not replay the log of a finished build.
    let deployment =
        get_deployment(&console.client()?, number).await.ok().and_then(|detail| detail.deployment);
    let show_build_log = deployment
        .is_some_and(|d| matches!(Phase::from_name(&d.phase), Some(Phase::Queued | Phase::Building)));
    follow_and_report(
        console,
        FollowOptions { number, mode, timeout, until_live, show_build_log, site: None },
    )
    .await
}

/// Waits for a deployment that was just accepted, unless `--detach` was given.
pub(in crate::commands) async fn wait_for_deployment(
    console: &mut Console,
    accepted: &Accepted,
    wait_args: WaitArgs,
) -> Result<Code, Failure> {
    wait_and_print_urls(console, accepted, wait_args, None).await
}

/// Like [`wait_for_deployment`], for a caller that knows the site whose URLs to print.
pub(in crate::commands) async fn wait_and_print_urls(
    console: &mut Console,
    accepted: &Accepted,
    wait_args: WaitArgs,
    site: Option<Site<'_>>,
) -> Result<Code, Failure> {
    let number = accepted.deployment;
    print_overrides(console, &accepted.covered);
    if wait_args.detach {
        if console.screen.is_json() {
            let overrides = json::setting_overrides(&accepted.covered);
            console
                .screen
                .print_json(&json!({ "deployment": number, "detached": true, "covered": overrides }))?;
        } else {
            console.screen.print(&format!("Deployment #{number} accepted."))?;
            console.screen.note(&format!("Follow it with  temps deployments watch {number}"));
        }
        return Ok(Code::Success);
    }
    console.screen.note(&format!("Deployment #{number} accepted"));
    let output_mode =
        if wait_args.watch && console.screen.is_json() { EventOutput::Json } else { EventOutput::Progress };
    follow_and_report(
        console,
        FollowOptions {
            number,
            mode: output_mode,
            timeout: wait_args.timeout,
            until_live: wait_args.until_live,
            show_build_log: true,
            site,
        },
    )
    .await
}

async fn follow_and_report(console: &mut Console, options: FollowOptions<'_>) -> Result<Code, Failure> {
    let client = console.client()?;
    let detail = follow(&client, &mut console.screen, options, wait_for_interrupt()).await?;
    report_outcome(console, &detail, options.mode)
}

/// Prints the deployment's outcome and maps it to an exit code.
fn report_outcome(
    console: &mut Console,
    detail: &DeploymentDetail,
    event_output: EventOutput,
) -> Result<Code, Failure> {
    let deployment = detail.deployment.clone().unwrap_or_default();
    let phase = Phase::from_name(&deployment.phase);
    // Only `--until-live` stops following a deployment during its watch period.
    let is_watched = phase == Some(Phase::Watching);
    let code = if is_watched { Some(Code::Success) } else { phase.and_then(Code::from_phase) };
    match event_output {
        // With JSON events, print nothing more: the last event contains the outcome.
        EventOutput::Json => {}
        EventOutput::Progress if console.screen.is_json() => {
            console.screen.print_json(&json::deployment_detail(detail))?
        }
        EventOutput::Text | EventOutput::Progress => {
            let report = summary::render(detail);
            let (headline, details) = report.split_at(report.find('\n').unwrap_or(report.len()));
            if code == Some(Code::Success) {
                console.screen.print(&format!(
                    "{}{details}",
                    console.screen.options.stdout_colours.paint(Tone::Success, headline)
                ))?;
                if let Some(stages) = timings::format_stages(&deployment) {
                    console.screen.note(&format!("  {stages}"));
                }
            } else {
                // Failure details are diagnostics, so they go to stderr.
                console.screen.note(&format!(
                    "{}{details}",
                    console.screen.options.stderr_colours.paint(Tone::Error, headline)
                ));
            }
        }
    }
    if is_watched {
        console
            .screen
            .note("The cluster keeps watching the release, and rolls it back by itself if it fails.");
        console.screen.note(&format!("Follow it with  temps deployments watch {}", deployment.number));
    }
    code.ok_or_else(|| {
        let phase = escape(&deployment.phase);
        Failure::other(format!("deployment #{} ended in the unknown phase \"{phase}\"", deployment.number))
    })
}
