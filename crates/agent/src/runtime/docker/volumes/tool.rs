//! A container that mounts an environment's volumes and runs commands on them. It has no network.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use bollard::container::LogOutput;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ContainerCreateBody, ExecConfig, HostConfig, Mount, MountType};
use futures_util::StreamExt;
use temps_core::model::EnvironmentId;

use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::{CLUSTER_LABEL, COMMAND_LABEL, NODE_LABEL};
use crate::runtime::docker::defaults::base_host_config;
use crate::runtime::docker::engine::{Engine, EngineError, SLOW_TIMEOUT};
use crate::runtime::docker::instances::check;

/// The capabilities that root needs to chroot, to read any file, and to restore a file's owner, mode and
/// attributes.
const CAPABILITIES: [&str; 7] =
    ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP", "SYS_CHROOT"];
/// Maximum number of bytes to keep from the end of a command's standard error.
const MAX_ERROR_BYTES: usize = 16 * 1024;
/// How long the tool container runs `sleep`, in seconds (30 days). It is normally removed much earlier.
const LIFETIME: &str = "2592000";

#[derive(Clone, Debug)]
pub struct ToolOptions<'a> {
    pub environment: EnvironmentId,
    /// Must contain `sleep`.
    pub image: &'a str,
    /// The engine's names of the volumes, by mount path.
    pub volumes: BTreeMap<String, String>,
    pub may_write: bool,
    /// A directory of this machine, and where it is mounted read-only.
    pub shared_dir: (&'a Path, &'a str),
}

#[derive(Debug)]
pub struct Tool {
    engine: Arc<Engine>,
    container: String,
}

#[derive(Debug, Default)]
pub struct ToolOutput {
    /// `None` until the command has exited.
    pub code: Option<i64>,
    /// The end of standard error.
    pub errors: Vec<u8>,
}

impl DockerRuntime {
    pub(super) fn tool_name(&self, environment: EnvironmentId) -> String {
        format!("temps-{}-{}-{environment}.tool", self.owner.cluster, self.owner.node)
    }

    pub(in crate::runtime::docker) fn tool_labels(&self) -> HashMap<String, String> {
        // Use the label of one-off commands (`COMMAND_LABEL`), so that a restarted server removes a leftover
        // tool container just as it removes theirs.
        let labels = [
            (CLUSTER_LABEL, self.owner.cluster.clone()),
            (NODE_LABEL, self.owner.node.to_string()),
            (COMMAND_LABEL, self.run_id.clone()),
        ];
        HashMap::from(labels.map(|(name, value)| (name.to_owned(), value)))
    }

    /// Starts an environment's tool container, in place of any earlier one.
    ///
    /// # Errors
    /// Fails if the engine is unavailable or refuses.
    pub async fn start_tool(&self, options: ToolOptions<'_>) -> Result<Tool, EngineError> {
        self.remove_tool(options.environment).await?;
        let mount = |typ, source: &str, target: &str, is_read_only| Mount {
            typ: Some(typ),
            source: Some(source.to_owned()),
            target: Some(target.to_owned()),
            read_only: Some(is_read_only),
            ..Mount::default()
        };
        let volumes = options
            .volumes
            .iter()
            .map(|(path, name)| mount(MountType::VOLUME, name, path, !options.may_write));
        let (dir, path) = options.shared_dir;
        let shared_dir = mount(MountType::BIND, &dir.to_string_lossy(), path, true);
        let body = ContainerCreateBody {
            image: Some(options.image.to_owned()),
            entrypoint: Some(vec!["sleep".to_owned(), LIFETIME.to_owned()]),
            user: Some("0:0".to_owned()),
            working_dir: Some("/tmp".to_owned()),
            labels: Some(self.tool_labels()),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_owned()),
                mounts: Some(volumes.chain([shared_dir]).collect()),
                cap_add: Some(CAPABILITIES.map(str::to_owned).into()),
                ..base_host_config()
            }),
            ..ContainerCreateBody::default()
        };
        let container =
            self.engine.create_container(Some(&self.tool_name(options.environment)), body).await?;
        self.engine.start_container(&container).await?;
        Ok(Tool { engine: Arc::clone(&self.engine), container })
    }

    /// Removes an environment's tool container, which kills its commands.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn remove_tool(&self, environment: EnvironmentId) -> Result<(), EngineError> {
        self.engine.free_container_name(&self.tool_name(environment)).await
    }
}

impl Tool {
    /// Runs a command, and passes each line of its standard output to `on_line`. If the future is dropped, the command
    /// continues, and `output` has its errors so far.
    ///
    /// # Errors
    /// Fails if the engine is unavailable, or the container is gone.
    pub async fn run(
        &self,
        (argv, variables): (Vec<String>, Vec<String>),
        output: &mut ToolOutput,
        mut on_line: impl FnMut(&[u8]),
    ) -> Result<(), EngineError> {
        let config = ExecConfig {
            cmd: Some(argv),
            env: Some(variables),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..ExecConfig::default()
        };
        let id = &self.engine.create_exec(&self.container, config).await?;
        let request = self.engine.call(SLOW_TIMEOUT, |docker| async move {
            docker.start_exec(id, Some(StartExecOptions::default())).await
        });
        let StartExecResults::Attached { output: mut frames, input: _input } = request.await? else {
            return Ok(());
        };
        let mut line = Vec::new();
        while let Some(frame) = frames.next().await {
            // The command may still succeed, so its exit code would not show that output is missing.
            let frame = frame.map_err(|error| self.engine.unavailable_error(error.to_string()))?;
            if let LogOutput::StdErr { message } = &frame {
                output.errors.extend_from_slice(message);
                output.errors.drain(..output.errors.len().saturating_sub(MAX_ERROR_BYTES));
                continue;
            }
            for part in frame.into_bytes().split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if part.ends_with(b"\n") {
                    on_line(&std::mem::take(&mut line));
                }
            }
        }
        output.code = check::exit_code(&self.engine, id).await?;
        Ok(())
    }
}
