//! Measures how quickly traffic leaves a release after an automatic or manual rollback, and how quickly a
//! deployment starts while the previous one is still being watched.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::console::{Console, Verdict};
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestKind, RequestMix, RequestOutcome, RequestRecord};
use temps_tests::parallel;

/// Number of projects deployed concurrently.
const PROJECT_COUNT: usize = 3;
/// Number of bad releases for each manual rollback and each superseded deployment that the benchmark runs.
const BAD_RELEASES_PER_MANUAL_ROLLBACK: usize = 4;
/// How long a bad release may still receive requests after the decision to roll it back.
const MAX_VERDICT_DELAY: Duration = Duration::from_secs(1);
/// How long after a manual rollback the abandoned release may still receive requests.
const MAX_ROLLBACK_DELAY: Duration = Duration::from_secs(5);
/// How long a deployment may wait for the previous one, if that one is only in its watch period.
const MAX_START_DELAY: Duration = Duration::from_secs(1);

/// Benchmark results. Durations are in seconds.
#[derive(Debug, Default)]
struct Measurements {
    bad_releases: usize,
    /// Time from the rollback decision to the last request that the bad release served.
    verdict_delays: Vec<f64>,
    late_failures: usize,
    rollback_delays: Vec<f64>,
    start_delays: Vec<f64>,
    platform_failures: usize,
}

pub(crate) fn run(console: Console, deployment_count: usize) -> Result<Verdict> {
    let cluster = Cluster::start(Backend::Processes)?;
    let results = Mutex::new(Measurements::default());
    parallel::all(PROJECT_COUNT, |n| {
        let project = Project { cluster: &cluster, name: format!("back{n}"), console };
        let project_results = project.run(deployment_count.div_ceil(PROJECT_COUNT), n)?;
        let mut total = results.lock();
        total.bad_releases += project_results.bad_releases;
        total.verdict_delays.extend(project_results.verdict_delays);
        total.late_failures += project_results.late_failures;
        total.rollback_delays.extend(project_results.rollback_delays);
        total.start_delays.extend(project_results.start_delays);
        total.platform_failures += project_results.platform_failures;
        Ok(())
    })?;
    let results = results.into_inner();
    let mut failures = Vec::new();
    let mut check_limit = |label: &str, times: &[f64], limit: Duration| {
        let exceeded_count = times.iter().filter(|time| **time > limit.as_secs_f64()).count();
        if exceeded_count > 0 {
            failures.push(format!("{label}: {exceeded_count} of {} took longer than {limit:?}", times.len()));
        }
    };
    check_limit("requests after a verdict", &results.verdict_delays, MAX_VERDICT_DELAY);
    check_limit("requests after a manual rollback", &results.rollback_delays, MAX_ROLLBACK_DELAY);
    check_limit("deployments started while another is watched", &results.start_delays, MAX_START_DELAY);
    if results.platform_failures > 0 {
        failures.push(format!("{} requests failed because of the platform", results.platform_failures));
    }
    let json = json!({
        "bad_deployments": results.bad_releases,
        "failed_later_than_1s_after_the_verdict": results.late_failures,
        "last_request_after_the_verdict_s": summarize(results.verdict_delays),
        "last_request_after_a_rollback_by_hand_s": summarize(results.rollback_delays),
        "start_beside_a_watched_deployment_s": summarize(results.start_delays),
        "failed_by_the_platform": results.platform_failures,
    });
    console.print(&format!("{json:#}"));
    Ok(Verdict { json, failures })
}

fn summarize(mut times: Vec<f64>) -> Value {
    times.sort_by(f64::total_cmp);
    let percentile =
        |percent: usize| times.get((times.len() * percent / 100).min(times.len().saturating_sub(1))).copied();
    json!({ "count": times.len(), "half": percentile(50), "most": percentile(100) })
}

struct Project<'a> {
    cluster: &'a Cluster,
    name: String,
    console: Console,
}

impl Project<'_> {
    fn app(&self, version: &str, watch: &str) -> Result<App> {
        App::named(&self.name, version)?.set("rollback.watch", watch)
    }

    fn run(&self, rounds: usize, seed: usize) -> Result<Measurements> {
        let mut rng = StdRng::seed_from_u64(seed as u64);
        self.cluster.deploy_ok(&self.app("good", "300ms")?)?;
        let host = format!("{}.localhost", self.name);
        let started_at = SystemTime::now();
        let rates = vec![(RequestKind::KeepAlive, 20.0), (RequestKind::NewConnection, 5.0)];
        let load = Load::start(self.cluster.edges(), RequestMix::new(&host, rates));
        let (mut verdicts, mut manual_rollbacks, mut start_delays) = (Vec::new(), Vec::new(), Vec::new());
        for round in 0..rounds {
            let version = format!("bad{round}");
            let number =
                self.cluster.deploy_detached(&self.app(&version, "1m")?.env("ERROR_FRACTION", "100")?)?;
            let deployment = self.cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            if deployment.phase != "rolled_back" {
                return Err(TestError::new(format!(
                    "a bad release was not rolled back\n{}",
                    deployment.timeline()
                )));
            }
            verdicts.push((version, event_time(&deployment, "reverting")?));
            self.console.print(&format!("{}: {} of {rounds} bad releases rolled back", self.name, round + 1));
        }
        for round in 0..rounds.div_ceil(BAD_RELEASES_PER_MANUAL_ROLLBACK) {
            let version = format!("left{round}");
            let number = self.cluster.deploy_detached(&self.app(&version, "5m")?)?;
            std::thread::sleep(Duration::from_millis(rng.random_range(0..5_000)));
            let requested_at = SystemTime::now();
            let command = ["deployments", "rollback", "-p", &self.name, "-y", "--detach"];
            let rollback_number = deployment_number(&self.cluster.cli().json(&command)?)?;
            manual_rollbacks.push((version, requested_at));
            self.cluster.await_finished(rollback_number, DEPLOY_TIMEOUT)?;
            self.cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        }
        for round in 0..rounds.div_ceil(BAD_RELEASES_PER_MANUAL_ROLLBACK) {
            let [first_version, second_version] = [0, 1].map(|n| format!("next{round}-{n}"));
            let number = self.cluster.deploy_detached(&self.app(&first_version, "5m")?)?;
            self.cluster
                .await_deployment(number, "to be watched", DEPLOY_TIMEOUT, |d| d.has_event("watching"))?;
            let number = self.cluster.deploy_detached(&self.app(&second_version, "300ms")?)?;
            let deployment = self.cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            let start_delay =
                event_time(&deployment, "starting")?.duration_since(event_time(&deployment, "accepted")?);
            start_delays.push(start_delay.unwrap_or_default().as_secs_f64());
        }
        let records = load.stop_with_records()?;
        // Returns the seconds from `since` until `version` received its last request.
        let last_request_delay = |version: &str, since: SystemTime| {
            let served_requests = records
                .iter()
                .filter(|record| served_version(record).is_some_and(|(served_by, _)| served_by == version));
            let delays =
                served_requests.filter_map(|record| (started_at + record.sent_at).duration_since(since).ok());
            delays.max().unwrap_or_default().as_secs_f64()
        };
        let count_late_failures = |(version, verdict_at): &(String, SystemTime)| {
            let is_late = |record: &&RequestRecord| {
                served_version(record).is_some_and(|(served_by, is_error)| is_error && served_by == version)
                    && started_at + record.sent_at > *verdict_at + MAX_VERDICT_DELAY
            };
            records.iter().filter(is_late).count()
        };
        Ok(Measurements {
            bad_releases: rounds,
            late_failures: verdicts.iter().map(count_late_failures).sum(),
            verdict_delays: verdicts
                .iter()
                .map(|(version, since)| last_request_delay(version, *since))
                .collect(),
            rollback_delays: manual_rollbacks
                .iter()
                .map(|(version, since)| last_request_delay(version, *since))
                .collect(),
            start_delays,
            platform_failures: records.iter().filter(|record| record.failure().is_some()).count(),
        })
    }
}

fn served_version(record: &RequestRecord) -> Option<(&str, bool)> {
    match &record.outcome {
        RequestOutcome::Responded(response) => Some((&response.version, response.is_error)),
        RequestOutcome::Failed(_) => None,
    }
}

/// Returns the time of the first event of this kind in a deployment's timeline.
fn event_time(deployment: &Deployment, kind: &str) -> Result<SystemTime> {
    let event = deployment.events.iter().find(|event| event.kind == kind);
    let time = event.and_then(|event| event.time.parse::<Timestamp>().ok());
    time.and_then(|time| time.try_into().ok())
        .ok_or_else(|| TestError::new(format!("no {kind} event in the timeline:\n{}", deployment.timeline())))
}
