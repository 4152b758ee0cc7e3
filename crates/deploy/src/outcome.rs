//! Waits for a deployment and reports its outcome.

use std::time::Duration;

use serde_json::json;
use temps_core::model::Phase;
use temps_wire::client::Client;
use temps_wire::proto::{Accepted, CoveredSetting, DeploymentDetail};
use temps_wire::wording::timings;

use crate::exit::{Code, Failure};
use crate::screen::{Screen, Tone, escape};
use crate::watch::{EventOutput, FollowOptions, Site, follow, wait_for_interrupt};
use crate::{failure, json, summary};

/// The stage of a deployment at which the client stops waiting for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitUntil {
    Accepted,
    Live,
    Finished,
}

#[derive(Clone, Copy, Debug)]
pub struct WaitOptions {
    pub until: WaitUntil,
    pub timeout: Duration,
    /// Whether JSON output has one line per event, instead of one object at the end.
    pub json_events: bool,
}

/// Waits until a newly accepted deployment reaches the stage `options.until`. The URLs of `site` are printed
/// once the release is live.
pub async fn wait(
    screen: &mut Screen,
    client: &Client,
    accepted: &Accepted,
    options: WaitOptions,
    site: Option<Site<'_>>,
) -> Result<Code, Failure> {
    let number = accepted.deployment;
    print_overrides(screen, &accepted.covered);
    if options.until == WaitUntil::Accepted {
        if screen.is_json() {
            let overrides = json::setting_overrides(&accepted.covered);
            screen.print_json(&json!({ "deployment": number, "detached": true, "covered": overrides }))?;
        } else {
            screen.print(&format!("Deployment #{number} accepted."))?;
            screen.note(&format!("Follow it with  temps deployments watch {number}"));
        }
        return Ok(Code::Success);
    }
    screen.note(&format!("Deployment #{number} accepted"));
    let output_mode =
        if options.json_events && screen.is_json() { EventOutput::Json } else { EventOutput::Progress };
    follow_and_report(
        screen,
        client,
        FollowOptions {
            number,
            mode: output_mode,
            timeout: options.timeout,
            until_live: options.until == WaitUntil::Live,
            show_build_log: true,
            site,
        },
    )
    .await
}

pub async fn follow_and_report(
    screen: &mut Screen,
    client: &Client,
    options: FollowOptions<'_>,
) -> Result<Code, Failure> {
    let detail = follow(client, screen, options, wait_for_interrupt()).await?;
    report_outcome(screen, client, &detail, options.mode).await
}

/// Prints the deployment's outcome and maps it to an exit code.
async fn report_outcome(
    screen: &mut Screen,
    client: &Client,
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
        EventOutput::Progress if screen.is_json() => {
            let failure = failure::fetch(client, detail).await;
            screen.print_json(&json::deployment_detail(detail, failure.as_ref()))?;
        }
        EventOutput::Text | EventOutput::Progress => {
            let report = summary::render_for(screen, detail, failure::fetch(client, detail).await.as_ref());
            let (headline, details) = report.split_at(report.find('\n').unwrap_or(report.len()));
            if code == Some(Code::Success) {
                screen.print(&format!(
                    "{}{details}",
                    screen.options.stdout_colours.paint(Tone::Success, headline)
                ))?;
                if let Some(stages) = timings::format_stages(&deployment) {
                    screen.note(&format!("  {stages}"));
                }
            } else {
                // Failure details are diagnostics, so they go to stderr.
                screen.note_verbatim(&format!(
                    "{}{details}",
                    screen.options.stderr_colours.paint(Tone::Error, headline)
                ));
            }
        }
    }
    if is_watched {
        screen.note("The cluster keeps watching the release, and rolls it back by itself if it fails.");
        screen.note(&format!("Follow it with  temps deployments watch {}", deployment.number));
    }
    code.ok_or_else(|| {
        let phase = escape(&deployment.phase);
        Failure::other(format!("deployment #{} ended in the unknown phase \"{phase}\"", deployment.number))
    })
}

/// Reports that no deployment was started because the environment already runs the requested release.
pub fn report_no_change(
    screen: &mut Screen,
    accepted: &Accepted,
    project: &str,
    environment: &str,
) -> Result<Code, Failure> {
    print_overrides(screen, &accepted.covered);
    if screen.is_json() {
        let value = json!({
            "deployment": accepted.deployment, "project": project, "environment": environment, "no_change": true,
            "covered": json::setting_overrides(&accepted.covered),
        });
        screen.print_json(&value)?;
    } else {
        screen.print(&format!(
            "{project} ({environment}) already runs this release (deployment #{}). No new deployment was started.",
            accepted.deployment
        ))?;
    }
    Ok(Code::Success)
}

/// Prints a line for each cluster setting that overrides `temps.toml`.
pub fn print_overrides(screen: &mut Screen, overrides: &[CoveredSetting]) {
    for setting in overrides {
        screen.note(&describe_override(setting));
    }
}

pub fn describe_override(setting: &CoveredSetting) -> String {
    let CoveredSetting { key, value, file } = setting;
    let file_value = file.as_ref().map_or("nothing".to_owned(), |file_value| escape(file_value));
    format!("{} is {} (set in the cluster); temps.toml sets {file_value}", escape(key), escape(value))
}
