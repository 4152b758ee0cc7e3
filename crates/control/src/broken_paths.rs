//! Names the paths that a deployment has broken, from its first requests until an hour after its end. This only
//! reports: no rollback depends on it.

mod rule;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use temps_core::command::{Command, ProblemCommand};
use temps_core::databases::failover;
use temps_core::databases::routing::linked;
use temps_core::model::{
    ClusterState, DAY, DETECTION_TIME, Deployment, DeploymentId, EnvironmentId, HOUR, MAX_BROKEN_PATHS,
    MINUTE, Millis, Phase, Ratio, ReleaseId,
};
use temps_ledger::{Ledger, wall_clock};
use temps_logs::requests::{NOT_FOUND, OTHER, PathRow};

use crate::duty::{Duty, propose};
use rule::Failures;

/// Returns the requests that the edges have counted for an environment in a period of wall-clock time.
pub type PathSource =
    Box<dyn Fn(EnvironmentId, Range<Millis>) -> BoxFuture<'static, Vec<PathRow>> + Send + Sync>;

const TICK: Duration = Duration::from_secs(1);
/// A deployment is checked at each tick until this long after its end, and then at this interval.
const INTERVAL: Millis = 15_000;

pub struct PathWatcher {
    ledger: Arc<dyn Ledger>,
    source: PathSource,
    watched: BTreeMap<DeploymentId, Watched>,
}

#[derive(Default)]
struct Watched {
    due_at: Millis,
    excused_until: Option<Millis>,
    /// The previous release's requests. Reading a whole day is too slow for every tick.
    before: Failures,
    before_read_at: Millis,
    /// Since when a path has looked broken. The failure of a linked database may be noticed only later.
    found_at: Option<Millis>,
}

impl PathWatcher {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, source: PathSource) -> Self {
        Self { ledger, source, watched: BTreeMap::new() }
    }

    async fn check(&mut self, state: &ClusterState, deployment: &Deployment) -> Result<(), String> {
        let (now, environment) = (self.ledger.now(), deployment.environment);
        let (Some(from), Some(started_at), Some(record)) =
            (deployment.from, deployment.started_at, state.environments.get(&environment))
        else {
            return Ok(());
        };
        let watched = self.watched.entry(deployment.id).or_default();
        // The failure of a linked database is not the release's fault.
        let failing_at = failover::affects_requests(state, environment, now).then_some(now);
        watched.excused_until =
            watched.excused_until.max(failing_at).max(record.excuse.map(|excuse| excuse.until));
        if now < watched.due_at {
            return Ok(());
        }
        let is_settled = deployment.ended_at.is_some_and(|at| now > at + INTERVAL);
        watched.due_at = if is_settled { now + INTERVAL } else { now };
        let to_wall = |time: Millis| wall_clock().saturating_add(time).saturating_sub(now);
        // Counts are stored by the minute.
        let start = watched
            .excused_until
            .filter(|until| *until > started_at)
            .map_or(started_at, |until| until + MINUTE);
        let new = failures_of(deployment.to, (self.source)(environment, to_wall(start)..Millis::MAX).await);
        let mut paths = Vec::new();
        if rule::has_candidate(&new) {
            if watched.before.is_empty() || now > watched.before_read_at + INTERVAL {
                let last_day = to_wall(started_at).saturating_sub(DAY)..Millis::MAX;
                (watched.before, watched.before_read_at) =
                    (failures_of(from, (self.source)(environment, last_day).await), now);
            }
            paths = rule::broken_paths(&new, &watched.before);
            paths.retain(|new| deployment.broken_paths.iter().all(|known| known.path != new.path));
            paths.truncate(MAX_BROKEN_PATHS);
        }
        watched.found_at = watched.found_at.or(Some(now)).filter(|_| !paths.is_empty());
        let delay = if linked(state, record).next().is_some() { DETECTION_TIME } else { 0 };
        if watched.found_at.take_if(|at| now >= *at + delay).is_some() {
            let command = ProblemCommand::BrokenPaths { deployment: deployment.id, paths };
            propose(&*self.ledger, Command::Problems(command)).await?;
        }
        Ok(())
    }
}

impl Duty for PathWatcher {
    const NAME: &str = "the search for broken paths";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let (state, now) = (self.ledger.state(), self.ledger.now());
        if state.format().records_early_warnings() {
            let deployments =
                Vec::from_iter(state.environments.keys().filter_map(|id| watched_in(&state, *id, now)));
            self.watched.retain(|id, _| deployments.iter().any(|deployment| deployment.id == *id));
            for deployment in deployments {
                self.check(&state, deployment).await?;
            }
        }
        Ok(TICK)
    }

    fn reset(&mut self) {
        self.watched.clear();
    }
}

/// Returns the newest deployment whose release has served requests, while it can still name a path.
fn watched_in(state: &ClusterState, environment: EnvironmentId, now: Millis) -> Option<&Deployment> {
    let serves = |deployment: &&Deployment| {
        let has_just_ended =
            deployment.started_at.is_some() && deployment.ended_at.is_some_and(|at| now <= at + INTERVAL);
        (Phase::Stepping..=Phase::Reverting).contains(&deployment.phase)
            || deployment.took_effect()
            || has_just_ended
    };
    state.deployments_of(environment).find(serves).filter(|deployment| {
        deployment.ended_at.is_none_or(|at| now <= at + HOUR + 2 * INTERVAL)
            && deployment.from != Some(deployment.to)
            && deployment.broken_paths.len() < MAX_BROKEN_PATHS
    })
}

fn failures_of(release: ReleaseId, rows: Vec<PathRow>) -> Failures {
    let mut failures = Failures::new();
    for row in rows
        .into_iter()
        .filter(|row| row.release == Some(release) && ![NOT_FOUND, OTHER].contains(&&*row.path))
    {
        failures
            .entry(row.path)
            .or_default()
            .add(Ratio { count: row.counts.failed, total: row.counts.requests });
    }
    failures
}
