//! Summary of an unsuccessful deployment, shared by the CLI and the dashboard.

use temps_core::model::{EventType, Phase, RELEASE_PROCESS};
use temps_core::text::summary::{self, DeploymentSummary, Disruptions, Stage};

use super::failure_log::{FETCHED_LINES, FailedResponse, LogExcerpt};
use crate::proto::{Deployment, DeploymentDetail, Event, Instance, LogLine, LogsRequest};
use crate::states::{DeploymentType, InstanceState};

/// Maximum number of lines to show from the log that was stored with the failed deployment.
const MAX_LOG_LINES: usize = 20;

/// Everything a user needs to find out why a deployment failed. None of the text is escaped.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// One sentence stating that the deployment did not go live, and naming the release that is live.
    pub text: String,
    /// Details labelled `Why`, `Instance`, `Exit`, `Check`, `Request`, `Rollback`, `Now`, `Traffic` and
    /// `Warning`. Empty values are omitted.
    pub facts: Vec<(&'static str, String)>,
    /// Further lines that explain why the deployment failed, in addition to the `Why` entry in `facts`.
    pub details: Vec<String>,
    /// Source of the log lines, such as `the failed instance`.
    pub log_source: &'static str,
    /// The last log lines; may be empty.
    pub log: Vec<String>,
    /// The request that fetches the failed instance's log. Pass its result to [`Failure::add_log`]. Without
    /// that call, the summary has only the lines that were stored when the deployment failed.
    pub log_request: Option<LogsRequest>,
    pub response: Option<FailedResponse>,
    /// Error messages from earlier in the log than the lines in `log`. Only the first line of each is
    /// included.
    pub earlier_errors: Vec<String>,
    /// Why `log` is empty or incomplete.
    pub log_note: Option<String>,
    pub stage: Stage,
    /// Suggested commands for further details.
    pub next: Vec<String>,
    /// The CLI command that retries the deployment with the current variables, without building again.
    pub retry: Option<String>,
}

impl Failure {
    /// Builds the summary. Returns `None` unless the deployment was rolled back, failed or was cancelled.
    #[must_use]
    pub fn from_detail(detail: &DeploymentDetail) -> Option<Self> {
        let deployment = detail.deployment.as_ref()?;
        let phase = deployment.phase()?;
        if !matches!(phase, Phase::RolledBack | Phase::Failed | Phase::Cancelled) {
            return None;
        }
        // Storing the image can fail after the first instance has started.
        let stage = if deployment.build_failed { Stage::Building } else { stage_reached(detail) };
        let summary = deployment_summary(deployment);
        let mut facts = vec![("Why", deployment.reason.clone())];
        // Omit the instance's details after a failed smoke test. The instance was healthy, so its health
        // check and exit status do not explain the failure.
        let is_smoke_test = deployment.smoke_test_failed();
        let blames_instance = stage != Stage::Building && !is_smoke_test && deployment.details.is_empty();
        let instance = failed_instance(detail, deployment).filter(|_| blames_instance);
        if let Some(instance) = instance {
            let Instance { id, process, release, node, exit, last_check, .. } = instance;
            facts.push(("Instance", format!("{id} ({process}, r{release}) on {node}")));
            facts.push(("Exit", exit.clone()));
            facts.push(("Check", last_check.clone()));
            let url = detail.check_urls.get(id).filter(|_| !last_check.is_empty());
            facts.extend(url.map(|url| ("Request", format!("GET {url}"))));
        }
        facts.extend(rollback_notes(detail).map(|note| ("Rollback", note.to_owned())));
        facts.push(("Now", describe_serving_release(detail, deployment, stage)));
        facts.push(("Traffic", traffic_summary(deployment).unwrap_or_default()));
        facts.extend(deployment.caveats.iter().map(|caveat| ("Warning", caveat.clone())));
        facts.retain(|(_, value)| !value.is_empty());
        let log_source = match stage {
            _ if is_smoke_test => "the smoke test",
            Stage::Building => "the build",
            Stage::Releasing | Stage::Finalizing => "the release command",
            _ if phase == Phase::Cancelled => "the instance",
            Stage::Replacing | Stage::Serving | Stage::Kept => "the failed instance",
        };
        let log = deployment.log_tail[deployment.log_tail.len().saturating_sub(MAX_LOG_LINES)..].to_vec();
        let explains_failure = |instance: &&Instance| match stage {
            Stage::Releasing | Stage::Finalizing => instance.process == RELEASE_PROCESS,
            Stage::Replacing | Stage::Kept => true,
            Stage::Building | Stage::Serving => false,
        };
        let log_request = instance.filter(explains_failure).and_then(|instance| {
            Some(LogsRequest {
                project: deployment.project.clone(),
                environment: deployment.environment.clone(),
                instance: Some(instance.id.strip_prefix('i')?.parse().ok()?),
                tail: FETCHED_LINES,
                ..LogsRequest::default()
            })
        });
        Some(Self {
            text: summary.failure_message(stage),
            facts,
            details: deployment.details.clone(),
            log_source,
            log,
            log_request,
            response: None,
            earlier_errors: Vec::new(),
            log_note: None,
            stage,
            next: next_commands(detail, deployment, stage),
            retry: retry_command(detail, deployment, stage),
        })
    }

    /// Adds the log lines that were fetched with `log_request`. They replace the lines stored with the
    /// deployment only if the log was read in full and is not empty.
    pub fn add_log(&mut self, lines: Result<Vec<LogLine>, String>) {
        let LogExcerpt { response, earlier_errors, last_lines, notice } = match lines {
            Ok(lines) => LogExcerpt::new(&lines),
            Err(reason) => {
                LogExcerpt { notice: Some(format!("cannot read the log: {reason}")), ..LogExcerpt::default() }
            }
        };
        if response.is_some() {
            self.facts.retain(|(name, _)| *name != "Request");
        }
        self.response = response;
        if notice.is_none() && !last_lines.is_empty() {
            (self.earlier_errors, self.log) = (earlier_errors, last_lines);
            return;
        }
        self.log_note = Some(match (notice, self.log.is_empty()) {
            (Some(notice), true) => notice,
            (Some(notice), false) => format!("{notice}; the lines above were stored at the failure"),
            (None, true) => format!("{} printed nothing, or its log has expired", self.log_source),
            (None, false) => "the log has expired; the lines above were stored at the failure".to_owned(),
        });
    }
}

/// Returns the commands that the user can run to investigate a failure.
fn next_commands(detail: &DeploymentDetail, deployment: &Deployment, stage: Stage) -> Vec<String> {
    let Deployment { number, project, environment, .. } = deployment;
    let target = format!("-p {project} -e {environment}");
    let logs = format!("temps logs --deployment {number}");
    let run = detail.can_run.then(|| format!("temps run {target} --deployment {number} -- COMMAND"));
    let commands = match stage {
        Stage::Building | Stage::Serving => {
            return deployment_summary(deployment).suggested_commands(stage).into();
        }
        Stage::Releasing | Stage::Finalizing => [Some(format!("{logs} --process {RELEASE_PROCESS}")), run],
        Stage::Replacing => [Some(logs), run],
        Stage::Kept => [Some(format!("temps status {target}")), Some(logs)],
    };
    commands.into_iter().flatten().chain([format!("temps deployments timeline {number}")]).collect()
}

fn retry_command(detail: &DeploymentDetail, deployment: &Deployment, stage: Stage) -> Option<String> {
    let Deployment { number, project, environment, .. } = deployment;
    let has_failed = deployment.phase() != Some(Phase::Cancelled)
        && deployment.kind() == Some(DeploymentType::Deploy)
        && matches!(stage, Stage::Releasing | Stage::Replacing);
    (has_failed && detail.can_run).then(|| match detail.can_retry {
        true => format!("temps restart -p {project} -e {environment}"),
        false => format!("temps deployments redeploy {number}"),
    })
}

/// Converts a deployment to a `DeploymentSummary`, the type that notification messages are also built from.
#[must_use]
pub fn deployment_summary(deployment: &Deployment) -> DeploymentSummary<'_> {
    DeploymentSummary {
        noun: if deployment.kind() == Some(DeploymentType::Rollback) { "Rollback" } else { "Deployment" },
        number: deployment.number,
        project: &deployment.project,
        environment: &deployment.environment,
        release: deployment.release,
        from_release: deployment.from_release,
        phase: deployment.phase(),
        taken_over_by: deployment.taken_over_by,
    }
}

/// Summarizes how many requests were served during the deployment and how many failed. Returns `None` if
/// there is no traffic data.
#[must_use]
pub fn traffic_summary(deployment: &Deployment) -> Option<String> {
    let failed_requests = deployment.platform_errors.unwrap_or_default();
    let disruptions = Disruptions {
        assets_missed: deployment.assets_missed.unwrap_or_default(),
        pages_missed: deployment.pages_missed.unwrap_or_default(),
        sockets_closed: deployment.sockets_closed.unwrap_or_default(),
    };
    Some(summary::format_traffic(
        deployment.requests?,
        failed_requests,
        deployment.app_errors.unwrap_or_default(),
        disruptions,
    ))
}

/// Returns notes on a rollback for the user, such as that it also restored variables, or that the release was
/// already live.
pub fn rollback_notes(detail: &DeploymentDetail) -> impl Iterator<Item = &str> {
    let is_note = |event: &&Event| {
        matches!(
            event.kind(),
            Some(
                EventType::ValuesRestored
                    | EventType::LinksKept
                    | EventType::SettingsKept
                    | EventType::AlreadyLive
                    | EventType::TargetChanged
            )
        )
    };
    let notes = detail.events.iter().filter(is_note);
    let mut seen = std::collections::BTreeSet::new();
    notes.map(|event| event.text.as_str()).filter(move |text| seen.insert(*text))
}

fn stage_reached(detail: &DeploymentDetail) -> Stage {
    let mut stage = Stage::Replacing;
    for kind in detail.events.iter().filter_map(Event::kind) {
        match kind {
            EventType::Building => stage = Stage::Building,
            EventType::ReleaseCommandStarted | EventType::RehearsalStarted => stage = Stage::Releasing,
            EventType::Built | EventType::ReleaseCommandDone | EventType::Starting => {
                stage = Stage::Replacing
            }
            EventType::Failed => stage = Stage::Finalizing,
            EventType::ReleaseKept => stage = Stage::Kept,
            EventType::Unserved => stage = Stage::Serving,
            _ => {}
        }
    }
    stage
}

/// Describes which release is serving now, and what happened to the new release.
fn describe_serving_release(detail: &DeploymentDetail, deployment: &Deployment, stage: Stage) -> String {
    if let Some(release) = detail.release_to_start {
        return format!("the environment is stopped; temps start runs r{release}");
    }
    let serving_ids_of = |release: u64| -> Vec<&str> {
        let instances = detail
            .instances
            .iter()
            .filter(|i| i.release == release && i.state() == Some(InstanceState::Serving));
        instances.map(|i| i.id.as_str()).collect()
    };
    let location_of = |release: u64| match serving_ids_of(release) {
        ids if ids.is_empty() => String::new(),
        ids => format!(" on {}", ids.join(", ")),
    };
    if detail
        .events
        .iter()
        .skip_while(|event| event.kind() != Some(EventType::Ended))
        .any(|event| event.kind() == Some(EventType::TargetChanged))
    {
        return "the release has changed since; see temps status".to_owned();
    }
    if stage == Stage::Kept && !deployment.promotable {
        return format!("r{} has stayed; see temps status", deployment.release);
    }
    if stage == Stage::Kept {
        return format!(
            "r{} stays, and is watched until it has recovered; temps status shows how to keep it or to go back",
            deployment.release
        );
    }
    if stage == Stage::Serving {
        return format!(
            "r{} has replaced the previous release; a rollback would not make the application reachable again",
            deployment.release
        );
    }
    if stage == Stage::Finalizing {
        return format!(
            "r{} is serving{}; its release command may not have finished cleaning up",
            deployment.release,
            location_of(deployment.release)
        );
    }
    // If a later deployment took over mid-rollout, do not claim that the previous release is serving: its
    // instances may have been removed.
    if let Some(successor) = deployment.taken_over_by.filter(|_| stage == Stage::Replacing) {
        return format!("deployment #{successor} has taken over; see temps deployments show {successor}");
    }
    let Some(previous_release) = deployment.from_release else { return "no release is serving".to_owned() };
    let serving_ids = serving_ids_of(previous_release);
    if stage != Stage::Replacing {
        let location = location_of(previous_release);
        let impact =
            if stage == Stage::Building { "nothing was changed" } else { "no instance was replaced" };
        if stage == Stage::Releasing && deployment.platform_errors.max(deployment.app_errors) > Some(0) {
            return format!(
                "r{previous_release} is still live, but requests have failed; {impact}; see temps status"
            );
        }
        return format!("r{previous_release} is serving{location} as before; {impact}");
    }
    match (deployment.phase(), serving_ids.is_empty()) {
        (_, false) => {
            format!(
                "r{previous_release} is serving on {}; the instances of r{} were removed",
                serving_ids.join(", "),
                deployment.release
            )
        }
        (Some(Phase::RolledBack | Phase::Cancelled), true) => {
            format!("r{previous_release} is live; the instances of r{} were removed", deployment.release)
        }
        (_, true) => String::new(),
    }
}

/// Finds the instance named in the failure reason. Falls back to the release's last instance that failed or
/// exited.
fn failed_instance<'a>(detail: &'a DeploymentDetail, deployment: &Deployment) -> Option<&'a Instance> {
    let find_instance = |id: &str| detail.instances.iter().find(|i| i.id == id);
    let instance_in_reason =
        deployment.reason.split(|c: char| !c.is_ascii_alphanumeric()).find_map(find_instance);
    let last_failed_instance = || {
        let is_failure =
            |event: &&Event| matches!(event.kind(), Some(EventType::Crashed | EventType::Unhealthy));
        detail.events.iter().rev().filter(is_failure).find_map(|e| find_instance(&e.instance))
    };
    let has_released = detail.events.iter().any(|event| event.kind() == Some(EventType::ReleaseCommandDone));
    let is_suspect = |i: &&Instance| !has_released || i.process != RELEASE_PROCESS;
    let last_exited_instance = || {
        detail
            .instances
            .iter()
            .rev()
            .filter(is_suspect)
            .find(|i| i.release == deployment.release && !i.exit.is_empty())
    };
    instance_in_reason.or_else(last_failed_instance).or_else(last_exited_instance)
}
