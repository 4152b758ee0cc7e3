//! `temps deployments watch`, and the flags of the commands that wait for a deployment.

use std::time::Duration;

use temps_core::model::Phase;
use temps_deploy::outcome::{self, WaitOptions, WaitUntil, follow_and_report};
use temps_deploy::risks;
use temps_wire::proto::Accepted;

use crate::commands::{Console, parse_duration};
use crate::exit::{Code, Failure};
use crate::watch::{EventOutput, FollowOptions, get_deployment};

/// Flags that control whether and how long to wait for a deployment.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(in crate::commands) struct WaitArgs {
    /// Return as soon as the cluster has accepted the deployment
    #[arg(long)]
    pub(in crate::commands) detach: bool,
    /// Return as soon as the release is live; the cluster continues to monitor it
    #[arg(long, conflicts_with = "detach")]
    pub(in crate::commands) until_live: bool,
    /// How long to wait; the deployment continues after a timeout
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_duration)]
    pub(in crate::commands) timeout: Duration,
    /// With --json, print one line per event instead of a single object at the end
    #[arg(long, conflicts_with = "detach")]
    pub(in crate::commands) watch: bool,
}

impl From<WaitArgs> for WaitOptions {
    fn from(args: WaitArgs) -> Self {
        let until = match (args.detach, args.until_live) {
            (true, _) => WaitUntil::Accepted,
            (false, true) => WaitUntil::Live,
            (false, false) => WaitUntil::Finished,
        };
        Self { until, timeout: args.timeout, json_events: args.watch }
    }
}

/// Runs `temps deployments watch`.
pub(super) async fn watch(
    console: &mut Console,
    number: u64,
    timeout: Duration,
    until_live: bool,
) -> Result<Code, Failure> {
    let mode = if console.screen.is_json() { EventOutput::Json } else { EventOutput::Text };
    let client = console.client()?;
    // Do not replay the log of a finished build.
    let deployment = get_deployment(&client, number).await.ok().and_then(|detail| detail.deployment);
    let show_build_log =
        deployment.is_some_and(|d| matches!(d.phase(), Some(Phase::Queued | Phase::Building)));
    follow_and_report(
        &mut console.screen,
        &client,
        FollowOptions { number, mode, timeout, until_live, show_build_log, site: None },
    )
    .await
}

/// Waits for a deployment of an environment that was just accepted, unless `--detach` was given. If the request has
/// changed nothing, says so instead.
pub(super) async fn report_or_wait(
    console: &mut Console,
    accepted: &Accepted,
    (project, environment): (&str, &str),
    wait_args: WaitArgs,
) -> Result<Code, Failure> {
    let client = console.client()?;
    if temps_deploy::is_done(&client, accepted).await {
        let code = outcome::report_no_change(&mut console.screen, accepted, project, environment)?;
        risks::warn_if_stopped(&mut console.screen, &client, project, environment).await;
        return Ok(code);
    }
    let code = outcome::wait(&mut console.screen, &client, accepted, wait_args.into(), None).await?;
    // Until a detached deployment has finished, the risks are those of the old release.
    if code == Code::Success && !wait_args.detach {
        risks::warn_about_risks(&mut console.screen, &client, project, environment).await;
    }
    Ok(code)
}
