//! Runs a deployment or a rollback, and reads from its logs what visitors cannot see.

use std::fs;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use temps_tests::clients::watcher::DeploymentWatcher;
use temps_tests::cluster::deployment::Deployment;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, wait};

use super::{NODE_COUNT, PROJECT};

/// Long enough for the largest image with an unoptimised program.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3_600);

/// Runs `temps deploy` or `temps rollback` until all instances are replaced and the old ones are gone. It
/// does not wait for the watch period. It follows the command's output, because polling would take CPU time
/// from the rollout.
pub(super) fn roll_out(cluster: &Cluster, arguments: &[&str]) -> Result<Deployment> {
    let timeout = format!("{}s", TIMEOUT.as_secs());
    let arguments = [arguments, &["-p", PROJECT, "--yes", "--timeout", &timeout]].concat();
    let mut watcher = DeploymentWatcher::start(&cluster.cli(), &arguments)?;
    while !watcher.events.iter().any(|event| event.kind == "watching") {
        let event_count = watcher.events.len();
        watcher.await_events(event_count + 1, TIMEOUT)?;
        if watcher.events.len() == event_count {
            let (code, stderr) = watcher.await_exit(TIMEOUT)?;
            check!(code == 0, "temps {arguments:?} exited with {code}: {stderr}{:#?}", watcher.events);
            break;
        }
    }
    let number = watcher.number.ok_or_else(|| TestError::new("the command reported no deployment"))?;
    let deployment = cluster.deployment(number)?;
    wait::until("only the new instances to remain", DEPLOY_TIMEOUT, || {
        cluster.instances(PROJECT).is_ok_and(|instances| {
            instances.len() == NODE_COUNT
                && instances.iter().all(|i| i.release == deployment.release && i.state == "serving")
        })
    })?;
    Ok(deployment)
}

/// Returns when the last new instance was added to routing.
pub(super) fn last_admission(deployment: &Deployment) -> Result<SystemTime> {
    let event = deployment.events.iter().rfind(|event| event.kind == "admitted");
    let event = event
        .ok_or_else(|| TestError::new(format!("no instance was admitted:\n{}", deployment.timeline())))?;
    Ok(event.time.parse::<Timestamp>()?.try_into()?)
}

/// The build of a deployment, according to the timestamps in its log.
pub(super) struct Build {
    /// Index into the cluster's `nodes`.
    pub(super) node: usize,
    pub(super) started_at: SystemTime,
    /// When the engine had the image, before it was stored.
    pub(super) ended_at: SystemTime,
}

impl Build {
    pub(super) fn read(cluster: &Cluster, number: u64) -> Result<Self> {
        let build = read_build_log(cluster, number).and_then(|(node, log)| {
            let time_of = |line: &str| {
                let unix_ms = line.split(' ').next()?.parse().ok()?;
                Some(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms))
            };
            let end = log.lines().find(|line| line.contains(" built sha256:"))?;
            Some(Self { node, started_at: time_of(log.lines().next()?)?, ended_at: time_of(end)? })
        });
        build.ok_or_else(|| TestError::new(format!("no build log of #{number} has a `built sha256:` line")))
    }
}

/// Returns the node that built a deployment, and the log as that node stores it.
pub(super) fn read_build_log(cluster: &Cluster, number: u64) -> Option<(usize, String)> {
    cluster.nodes.iter().enumerate().find_map(|(index, node)| {
        let bytes = fs::read(node.dir().join(format!("builds/{number}/log"))).ok()?;
        Some((index, String::from_utf8_lossy(&bytes).into_owned()))
    })
}
