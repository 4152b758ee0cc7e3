//! Times a one-word change under load: by hand, then with Temps, and then the rollback.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::console::Console;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestKind, RequestMix, RequestOutcome, RequestRecord};
use temps_tests::{check, wait};

use super::by_hand::{ByHand, Stages};
use super::command::{self, Build};
use super::docker::Docker;
use super::source::{App, Dockerfile, Source};
use super::transfer::{self, Snapshot, Transfer};
use super::{NODE_COUNT, PROJECT, report};

/// Requests per second, summed over all edges. One instance of three then gets a request every 0.1 s, which
/// is the resolution of the times.
const REQUEST_RATE: u32 = 30;

/// The measurements of one change.
#[derive(Debug, Serialize)]
pub(super) struct Round {
    pub(super) build_node: String,
    pub(super) build_seconds: f64,
    pub(super) build_to_live_seconds: f64,
    pub(super) command_to_live_seconds: f64,
    pub(super) by_hand: Stages,
    /// One entry for each node.
    pub(super) transfers: Vec<Transfer>,
    pub(super) rollback_seconds: f64,
    pub(super) by_hand_rollback_seconds: f64,
    pub(super) requests: usize,
    /// The requests that failed.
    pub(super) failures: Vec<String>,
}

/// Deploys the application once, and then measures `round_count` changes.
pub(super) fn measure(
    console: Console,
    cluster: &Cluster,
    app: App,
    dockerfile: Dockerfile,
    round_count: usize,
) -> Result<Vec<Round>> {
    console.print("  preparing the base images");
    let source = Source::prepare(cluster, app, dockerfile)?;
    let docker = Docker::find()?;
    docker.load_base_images(cluster, &source.base_images)?;
    transfer::start_counting(cluster)?;
    console.print("  deploying the first version");
    source.set_word(&word(0))?;
    let first_deployment = command::roll_out(cluster, &["deploy", &source.dir])?;
    let built_at = Build::read(cluster, first_deployment.number)?.ended_at;
    let first_seconds = command::last_admission(&first_deployment)?.duration_since(built_at)?.as_secs_f64();
    console.print(&format!("  first version: live {first_seconds:.1} s after its build"));
    docker.await_pushes(cluster)?;
    let mut by_hand = ByHand::start(cluster, docker, &source)?;
    (1..=round_count)
        .map(|version| {
            let round = measure_round(cluster, &source, &mut by_hand, version)?;
            console.print(&format!("  round {version}: {}", report::describe_round(&round)));
            Ok(round)
        })
        .collect()
}

/// Returns the word of a version, in the form that [`RequestKind::Page`] finds.
fn word(version: usize) -> String {
    format!("release-{version}")
}

/// Starts and ends with version 0 live. The deployment ends that version's watch period as a success, so the
/// rollback returns to it.
fn measure_round(
    cluster: &Cluster,
    source: &Source,
    by_hand: &mut ByHand<'_>,
    version: usize,
) -> Result<Round> {
    let snapshots = || cluster.nodes.iter().map(Snapshot::take).collect::<Result<Vec<_>>>();
    let mix =
        RequestMix::new(&format!("{PROJECT}.localhost"), vec![(RequestKind::Page, REQUEST_RATE.into())]);
    // The baseline runs under the load too, so that both have the same CPU time left.
    let (load_started_at, load) = (SystemTime::now(), Load::start(cluster.edges(), mix));
    let by_hand_stages = by_hand.replace(version)?;
    let by_hand_rollback_seconds = by_hand.time_rollback(version)?;

    source.set_word(&word(version))?;
    let before = snapshots()?;
    let deployed_at = SystemTime::now();
    let deployment = command::roll_out(cluster, &["deploy", &source.dir])?;
    await_more_responses(&load)?;
    let transfers = snapshots()?.iter().zip(&before).map(|(after, before)| after.since(before)).collect();

    let rolled_back_at = SystemTime::now();
    command::roll_out(cluster, &["rollback"])?;
    await_more_responses(&load)?;

    let visits = Visits { started_at: load_started_at, records: load.stop_with_records()? };
    let build = Build::read(cluster, deployment.number)?;
    // Visitors cannot tell instances apart, so only the timeline shows that the last one serves.
    let live_at =
        visits.switched_at(&word(version), rolled_back_at)?.max(command::last_admission(&deployment)?);
    let restored_at = visits.switched_at(&word(0), SystemTime::now())?;
    let failed_records = visits.records.iter().filter(|record| record.failure().is_some());
    Ok(Round {
        build_node: cluster.nodes[build.node].name.clone(),
        build_seconds: build.ended_at.duration_since(build.started_at)?.as_secs_f64(),
        build_to_live_seconds: live_at.duration_since(build.ended_at)?.as_secs_f64(),
        command_to_live_seconds: live_at.duration_since(deployed_at)?.as_secs_f64(),
        by_hand: by_hand_stages,
        by_hand_rollback_seconds,
        transfers,
        rollback_seconds: restored_at.duration_since(rolled_back_at).unwrap_or(Duration::ZERO).as_secs_f64(),
        requests: visits.records.len(),
        failures: failed_records.map(ToString::to_string).collect(),
    })
}

/// Waits for a second's worth of responses, which show what every edge serves now.
fn await_more_responses(load: &Load) -> Result {
    let count = load.completed_count() + usize::try_from(REQUEST_RATE)?;
    wait::until("more responses", DEPLOY_TIMEOUT, || load.completed_count() >= count)
}

/// The requests of one round.
struct Visits {
    started_at: SystemTime,
    records: Vec<RequestRecord>,
}

impl Visits {
    /// Returns when the last response with another word than `word` arrived, of those before `end`. Fails
    /// unless every edge served `word` after that.
    fn switched_at(&self, word: &str, end: SystemTime) -> Result<SystemTime> {
        let responses = self.records.iter().filter_map(|record| {
            let RequestOutcome::Responded(response) = &record.outcome else { return None };
            let arrived_at = self.started_at + record.scheduled_at + record.latency;
            (arrived_at < end).then_some((arrived_at, &response.version, &record.edge))
        });
        let others = responses.clone().filter(|(_, version, _)| *version != word);
        let switched_at = others.map(|(arrived_at, ..)| arrived_at).max().unwrap_or(self.started_at);
        let later_responses = responses.filter(|(arrived_at, ..)| *arrived_at > switched_at);
        let edges: BTreeSet<_> = later_responses.map(|(.., edge)| edge).collect();
        check!(edges.len() == NODE_COUNT, "only the edges {edges:?} ended up serving {word}");
        Ok(switched_at)
    }
}
