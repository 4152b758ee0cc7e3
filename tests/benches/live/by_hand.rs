//! The baseline: the same replacement with `docker` commands, on the same engines.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use serde::Serialize;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::parallel;

use super::docker::Docker;
use super::source::Source;
use crate::instance::{HealthCheck, Instance, NETWORK};

/// The defaults of Temps.
const HEALTH_CHECK: HealthCheck =
    HealthCheck { path: "/", interval: Duration::from_secs(5), healthy_threshold: 2 };
/// The defaults of Temps for a release that has been healthy.
const ROLLBACK_CHECK: HealthCheck = HealthCheck { interval: Duration::from_millis(250), ..HEALTH_CHECK };

/// The duration of each stage of a replacement.
#[derive(Debug, Serialize)]
pub(super) struct Stages {
    pub(super) build_seconds: f64,
    pub(super) copy_seconds: f64,
    /// Ends when the last new container is healthy.
    pub(super) rollout_seconds: f64,
}

/// One container on each engine, which Temps does not manage.
pub(super) struct ByHand<'a> {
    cluster: &'a Cluster,
    docker: Docker,
    source: &'a Source,
    instances: Vec<Instance<'a>>,
}

impl<'a> ByHand<'a> {
    /// Starts the first version, which also fills the build cache.
    pub(super) fn start(cluster: &'a Cluster, docker: Docker, source: &'a Source) -> Result<Self> {
        let mut by_hand = Self { cluster, docker, source, instances: Vec::new() };
        let image = by_hand.build(0)?;
        by_hand.copy(&image)?;
        for node in &cluster.nodes {
            node.machine()?.engine.create_network(NETWORK)?;
            by_hand.instances.push(Instance::start_container(node.machine()?, &image, &image)?);
        }
        parallel::all(by_hand.instances.len(), |n| by_hand.instances[n].await_health(HEALTH_CHECK))?;
        Ok(by_hand)
    }

    /// Builds another version, copies it, and replaces one container after another.
    pub(super) fn replace(&mut self, version: usize) -> Result<Stages> {
        let started_at = Instant::now();
        let image = self.build(version)?;
        let built_at = Instant::now();
        self.copy(&image)?;
        let copied_at = Instant::now();
        let mut healthy_at = copied_at;
        for (node, old_instance) in self.cluster.nodes.iter().zip(std::mem::take(&mut self.instances)) {
            let instance = Instance::start_container(node.machine()?, &image, &image)?;
            instance.await_health(HEALTH_CHECK)?;
            healthy_at = Instant::now();
            self.instances.push(instance);
            old_instance.stop()?;
        }
        Ok(Stages {
            build_seconds: (built_at - started_at).as_secs_f64(),
            copy_seconds: (copied_at - built_at).as_secs_f64(),
            rollout_seconds: (healthy_at - copied_at).as_secs_f64(),
        })
    }

    /// Starts the version before `version` on all engines at once. Returns the seconds until the first container is
    /// healthy, and removes them again.
    pub(super) fn time_rollback(&self, version: usize) -> Result<f64> {
        let (nodes, image) = (&self.cluster.nodes, image_name(version - 1));
        let (started_at, first_healthy_after) = (Instant::now(), OnceLock::new());
        parallel::all(nodes.len(), |n| {
            let instance = Instance::start_container(nodes[n].machine()?, "rollback", &image)?;
            instance.await_health(ROLLBACK_CHECK)?;
            first_healthy_after.get_or_init(|| started_at.elapsed());
            instance.stop()
        })?;
        Ok(first_healthy_after.into_inner().unwrap_or_default().as_secs_f64())
    }

    /// Returns the image's name. Temps never deploys the same word, so neither finds the other's layers.
    fn build(&self, version: usize) -> Result<String> {
        let name = image_name(version);
        self.source.set_word(&name)?;
        self.docker.build(self.cluster.engine(0)?, self.source, &name)?;
        Ok(name)
    }

    fn copy(&self, image: &str) -> Result {
        let Self { cluster, docker, .. } = self;
        parallel::all(cluster.nodes.len() - 1, |n| {
            docker.copy(image, cluster.engine(0)?, cluster.engine(n + 1)?)
        })
    }
}

fn image_name(version: usize) -> String {
    format!("by-hand-{version}")
}
