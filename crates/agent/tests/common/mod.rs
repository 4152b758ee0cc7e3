//! What the tests of the Docker runtime and of the process runtime share.

use std::collections::BTreeMap;
use std::time::Instant;

use temps_agent::runtime::Runtime;
use temps_agent::runtime::exec::{Exec, ExecTarget, Output};
use temps_core::model::{Artifact, Health, Instance, ProcessSpec};
use temps_core::nodes::assignment::InstanceTask;
use tokio::sync::mpsc;

use crate::support::{POLL_INTERVAL, WAIT_TIMEOUT};

/// Returns the task of an instance that serves HTTP.
pub(crate) fn web_task(instance: Instance, artifact: Artifact, command: &str) -> InstanceTask {
    InstanceTask {
        instance,
        is_proven: false,
        artifact,
        process: ProcessSpec {
            command: command.to_owned(),
            http: true,
            instances: 1,
            ..ProcessSpec::default()
        },
        run_once: false,
        volumes: BTreeMap::new(),
        volume_owner: None,
        volume_generation: 0,
        expected_volumes: Default::default(),
        removed_volumes: Default::default(),
        disposable: Default::default(),
        is_database: false,
        variables: BTreeMap::new(),
        files: Default::default(),
        extra_files: Default::default(),
        link_names: Default::default(),
        optional_link_names: Default::default(),
        max_silence: 0,
        scratch_hosts: Default::default(),
        preview: false,
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        health: Some(Health::default()),
        host: "shop.localhost".to_owned(),
        min_uptime: 300,
        stop_grace: 1_000,
        withdrawn_everywhere: false,
        archive: None,
    }
}

/// Returns values of variables that a shell or an env file would change.
pub(crate) fn awkward_values() -> Vec<String> {
    let pem = "-----BEGIN KEY-----\nabc+/=\n-----END KEY-----\n";
    let long_value = "x".repeat(64 * 1024);
    let values = [
        "a\"b'c",
        "$HOME $$ ${X}",
        "`date` $(date)",
        "back\\slash\\n",
        pem,
        "  spaces  ",
        "#x",
        "a=b=c",
        "",
        &long_value,
        "\u{1f600}",
        "cr\r\nlf",
        "CANARY-7f3a91",
    ];
    values.map(str::to_owned).into()
}

/// Runs a command and returns its stdout, stderr and exit code.
pub(crate) async fn run_to_exit(
    runtime: &impl Runtime,
    target: ExecTarget<'_>,
    exec: Exec,
    mut output_rx: mpsc::Receiver<Output>,
) -> (String, String, Option<u8>) {
    let (mut out, mut err, mut code) = (Vec::new(), Vec::new(), None);
    let collect_output = async {
        while let Some(message) = output_rx.recv().await {
            match message {
                Output::Stdout(bytes) => out.extend_from_slice(&bytes),
                Output::Stderr(bytes) => err.extend_from_slice(&bytes),
                Output::Exited(exit_code) => code = Some(exit_code),
            }
        }
    };
    let (result, ()) = tokio::join!(runtime.exec(target, exec), collect_output);
    result.expect("the command runs");
    (String::from_utf8(out).expect("valid UTF-8"), String::from_utf8(err).expect("valid UTF-8"), code)
}

/// Polls until `check` succeeds. On timeout, panics with the last error from `check`.
pub(crate) async fn wait_until<T, S: std::fmt::Debug, F: Future<Output = Result<T, S>>>(
    description: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(last_error) => assert!(
                Instant::now() < deadline,
                "timed out waiting for: {description}; last error: {last_error:?}"
            ),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
