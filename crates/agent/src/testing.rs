//! Test fixtures.

pub(crate) mod fakes;

use std::collections::BTreeMap;
use std::time::Duration;

use temps_core::model::{
    Artifact, DesiredState, EnvironmentId, Health, Instance, InstanceId, NodeId, ObservedState, ProcessSpec,
    ReleaseId,
};
use temps_core::nodes::assignment::{Assignment, InstanceTask};

/// Only guards against hangs.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a fake digest: `name` padded with zeros.
pub(crate) fn digest(name: &str) -> String {
    format!("{name:0<64}")
}

/// Returns the task for instance 7, an HTTP process on node 1.
pub(crate) fn instance_task(desired: DesiredState, observed: ObservedState) -> InstanceTask {
    let instance = Instance {
        desired,
        observed,
        was_ready: observed >= ObservedState::Ready,
        ..Instance::new(InstanceId(7), EnvironmentId(1), ReleaseId(1), "web", NodeId(1))
    };
    InstanceTask {
        instance,
        is_proven: false,
        artifact: Artifact { digest: digest("a"), bytes: 1, ..Artifact::default() },
        process: ProcessSpec { http: true, instances: 1, ..ProcessSpec::default() },
        run_once: false,
        extra_files: BTreeMap::new(),
        link_names: Default::default(),
        optional_link_names: Default::default(),
        max_silence: 0,
        scratch_hosts: Default::default(),
        preview: false,
        volumes: BTreeMap::new(),
        volume_owner: None,
        volume_generation: 0,
        expected_volumes: Default::default(),
        removed_volumes: Default::default(),
        disposable: Default::default(),
        is_database: false,
        variables: BTreeMap::new(),
        files: Default::default(),
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        health: Some(Health::default()),
        host: "shop.localhost".to_owned(),
        min_uptime: 10_000,
        stop_grace: 10_000,
        withdrawn_everywhere: false,
        archive: None,
    }
}

/// Returns an assignment with a single instance.
pub(crate) fn assignment_with(task: InstanceTask) -> Assignment {
    Assignment { index: 5, instances: BTreeMap::from([(task.instance.id, task)]), ..Assignment::default() }
}
