//! Lists this node's instances from their state directories and their containers.

use std::io;
use std::time::Duration;

use bollard::models::ContainerSummary;
use futures_util::StreamExt;
use temps_core::model::InstanceId;

use super::state_dir::StateDir;
use super::{exec, exit};
use crate::runtime::docker::container::{Container, DIGEST_LABEL, State};
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT};
use crate::runtime::docker::{DockerRuntime, is_recorded_incarnation};
use crate::runtime::{ListedInstance, RunState};

/// Maximum number of containers that are inspected concurrently while listing instances.
const MAX_CONCURRENT_INSPECTS: usize = 8;

impl DockerRuntime {
    pub(in crate::runtime::docker) async fn list_instances(&self) -> io::Result<Vec<ListedInstance>> {
        // List the state directories before the containers. In this order, the container list cannot miss an
        // existing instance that is recorded as started.
        let mut instances = StateDir::list(&self.state_root)?;
        instances.extend(self.list_containers().await?);
        instances.sort_unstable();
        instances.dedup();
        // Skip instances whose data is being copied out of their container, because inspecting such a
        // container blocks until the copy ends.
        instances.retain(|instance| !self.unsaved.is_being_kept(*instance));
        let lookups = futures_util::stream::iter(instances).map(|instance| self.find_instance(instance));
        let results: Vec<io::Result<Option<ListedInstance>>> =
            lookups.buffer_unordered(MAX_CONCURRENT_INSPECTS).collect().await;
        results.into_iter().filter_map(Result::transpose).collect()
    }

    /// Returns the state of an instance, or `None` if it has neither a container nor a state directory.
    async fn find_instance(&self, instance: InstanceId) -> io::Result<Option<ListedInstance>> {
        let state_dir = self.state_dir(instance);
        let container = self.inspect(instance).await?;
        let record = state_dir.record()?;
        if container.is_none() && record.is_none() {
            return Ok(None);
        }
        let stop_grace = container.as_ref().map(Container::stop_grace);
        let stop_grace = stop_grace.or_else(|| record.as_ref().map(|r| r.stop_grace)).unwrap_or(0);
        let digest = container.as_ref().map(|c| c.label(DIGEST_LABEL).to_owned());
        let digest = digest.or_else(|| record.as_ref().map(|r| r.digest.clone())).unwrap_or_default();
        let has_started = record.as_ref().is_some_and(|r| r.incarnation.is_some());
        let has_exit_record = state_dir.exit()?.is_some();
        let state = match container {
            Some(c)
                if c.state == State::Running
                    && !has_exit_record
                    && is_recorded_incarnation(record.as_ref(), &c) =>
            {
                RunState::Running(self.record_running(&state_dir, &c)?)
            }
            Some(c) if c.state == State::Unstarted && !has_started => RunState::Unstarted,
            None if !has_started => RunState::Unstarted,
            other => RunState::Exited(exit::classify_exit(self, instance, other).await),
        };
        // Omit an instance that was removed while the cause of its exit was being determined.
        if has_started && state_dir.record()?.is_none() {
            return Ok(None);
        }
        Ok(Some(ListedInstance { instance, digest, stop_grace: Duration::from_millis(stop_grace), state }))
    }

    /// Returns the instances that have a container owned by this node.
    async fn list_containers(&self) -> Result<Vec<InstanceId>, EngineError> {
        let summaries = self.engine.list_containers(&self.owner.label_filters(), QUICK_TIMEOUT).await?;
        let instance_of = |container: &ContainerSummary| {
            container
                .names
                .iter()
                .flatten()
                .find_map(|name| self.owner.owned_instance(name, container.labels.as_ref()?))
        };
        // Leave out the containers of instances when removing the stale containers of one-off commands. An
        // instance's container can inherit the command label from its image, and would then be removed by
        // mistake.
        let (owned, others): (Vec<_>, Vec<_>) = summaries.into_iter().partition(|c| instance_of(c).is_some());
        exec::remove_stale_containers(self, &others).await;
        Ok(owned.iter().filter_map(instance_of).collect())
    }
}
