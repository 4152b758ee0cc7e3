//! The container that [limits](crate::host::build_limits) the memory, CPU and process count of build steps.
//!
//! A container is needed because the unprivileged server cannot write to cgroups. The container runs only the
//! Temps binary, and has no network. When its connection to the server closes, it exits and is removed.

use std::io;
use std::path::Path;

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigCgroupnsModeEnum, Mount};
use tokio::io::AsyncWriteExt;

use super::attached::AttachedContainer;
use crate::host::build_limits::{CGROUP_MOUNT, READY_LINE, Report, SUBCOMMAND};
use crate::host::priority::Priority;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::defaults::{base_host_config, read_only_mount};

pub(crate) struct BuildLimiter(AttachedContainer);

impl BuildLimiter {
    /// Starts the limiter's container, and waits until the limiter is watching for build steps.
    pub(crate) async fn start(runtime: &DockerRuntime) -> io::Result<Self> {
        let mut container = AttachedContainer::start(runtime, container_request(runtime).await?).await?;
        let line = container.read_line().await?;
        if line == READY_LINE { Ok(Self(container)) } else { Err(io::Error::other(line)) }
    }

    pub(crate) async fn finish(mut self) -> io::Result<Report> {
        self.0.input.write_all(b"\n").await?;
        self.0.input.flush().await?;
        let line = self.0.read_line().await?;
        serde_json::from_str(&line).map_err(|_| io::Error::other(line))
    }
}

async fn container_request(runtime: &DockerRuntime) -> io::Result<ContainerCreateBody> {
    let info = runtime.engine.info().await?;
    let (Some(helpers), Some(engine_dir)) = (&runtime.host_name_config, &info.docker_root_dir) else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let cgroups =
        Mount { read_only: Some(false), ..read_only_mount(Path::new("/sys/fs/cgroup"), CGROUP_MOUNT) };
    Ok(ContainerCreateBody {
        entrypoint: Some(helpers.program.command(&[SUBCOMMAND, engine_dir])),
        host_config: Some(HostConfig {
            pid_mode: Some("host".to_owned()),
            userns_mode: Some("host".to_owned()),
            cgroupns_mode: Some(HostConfigCgroupnsModeEnum::HOST),
            mounts: Some(helpers.program.mounts(Some(cgroups))),
            // The limiter needs these capabilities to adjust and kill build steps, which can run as any user.
            cap_add: Some(["DAC_OVERRIDE", "KILL"].map(str::to_owned).into()),
            // Disable AppArmor and SELinux, whose default profiles forbid access to other containers'
            // processes.
            security_opt: Some(
                ["no-new-privileges", "apparmor=unconfined", "label=disable"].map(str::to_owned).into(),
            ),
            oom_score_adj: Some(Priority::Essential.oom_score()),
            ..base_host_config()
        }),
        ..ContainerCreateBody::default()
    })
}
