//! Clients that stop reading a stream, and workers with busy logs, slow only themselves.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, check_eq, wait};

/// Writes 15 MB, which is more than all buffers between a node and a reader hold.
const NOISY_WORKER: &str = "yes \"$(printf %010000d 0)\" | head -n 1500; echo finished; exec ./hello worker";

/// A client that is killed at the end of the case.
struct Reader(Child);

impl Reader {
    /// Starts a client, and reads only the first byte of its output.
    fn stall(command: &mut Command) -> Result<Self> {
        let mut reader = Self(command.stdout(Stdio::piped()).spawn()?);
        let output = reader.0.stdout.as_mut().ok_or_else(|| TestError::new("the reader has no output"))?;
        output.read_exact(&mut [0]).context("reading the start of the stream")?;
        Ok(reader)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a request to the HTTP API of the third node.
fn curl(cluster: &Cluster, path: &str) -> Command {
    let cli = cluster.cli_at(&[2]);
    let mut command = Command::new("curl");
    command.args(["--silent", "--fail", "--insecure", "--no-buffer", "--http1.1", "--noproxy", "*"]);
    command.args(["--header", &format!("Authorization: Bearer {}", cli.token)]);
    command.arg(format!("https://{}/api/v1{path}", cli.endpoints[0]));
    command
}

#[test]
fn unread_logs_do_not_delay_other_readers_or_projects() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let noisy = App::named("noisy", "v1")?.without_key("processes");
        cluster.deploy_ok(
            &noisy.set("processes.worker.command", NOISY_WORKER)?.set("processes.worker.instances", 3)?,
        )?;
        let path = "/projects/noisy/environments/production/logs?follow=true&tail=10000";
        let mut readers: Vec<_> =
            (0..6).map(|_| Reader::stall(&mut curl(cluster, path))).collect::<Result<_>>()?;

        // By the time this reader has all lines, the streams of the others are full.
        let output = cluster.root().join("followed");
        let mut follow = curl(cluster, &format!("{path}&search=finished"));
        readers.push(Reader(follow.stdout(File::create(&output)?).spawn()?));
        wait::until("a reader gets the last line of each worker", DEPLOY_TIMEOUT, || {
            fs::read_to_string(&output).is_ok_and(|events| events.matches("finished").count() == 3)
        })?;

        cluster.deploy_ok(&App::named("quiet", "v1")?)?;
        let log = cluster.cli_at(&[2]).text(&["logs", "-p", "quiet"])?;
        check!(!log.contains("cannot read the log"), "{log}");
        for instance in cluster.instances("quiet")? {
            check!(log.contains(&instance.id), "no line of {}: {log}", instance.id);
        }
        for reader in &mut readers {
            check_eq!(reader.0.try_wait()?, None, "the exit status of a reader");
        }
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn errors_in_a_busy_log_are_counted_while_its_node_stays_up() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |level: &str| {
            let burst = "yes \"$(printf %010000d 0)\" | head -n 2900";
            let command = format!("{burst}; while sleep 0.2; do echo '{level} job'; done");
            App::named("busy", "v1")?.without_key("processes").set("processes.worker.command", command)
        };
        cluster.deploy_ok(&app("INFO")?)?;
        let failing = app("ERROR")?.set("rollback.watch", "1m")?.set("rollback.on_worker_errors", true)?;
        let (_, deployment) = cluster.deploy(&failing)?;
        check!(deployment.reason.contains("error lines"), "{}", deployment.timeline());
        check_eq!(cluster.up_node_count(), 3, "the nodes that are up");
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn unread_commands_do_not_delay_a_deployment() -> Result {
    with_cluster(Backend::Processes, check_unread_commands_do_not_delay_a_deployment)
}

#[test]
#[ignore = "needs Docker"]
fn unread_commands_do_not_delay_a_deployment_on_containers() -> Result {
    with_cluster(Backend::Docker, check_unread_commands_do_not_delay_a_deployment)
}

fn check_unread_commands_do_not_delay_a_deployment(cluster: &mut Cluster) -> Result {
    let deploy = |version| {
        let app = App::named("shop", version)?.with_build_step("COPY busybox /bin/yes");
        if cluster.backend() == Backend::Docker {
            fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
        }
        cluster.deploy_ok(&app)
    };
    deploy("v1")?;
    let mut readers = Vec::new();
    for instance in cluster.instances("shop")? {
        let number = instance.id.trim_start_matches('i');
        let body = format!(r#"{{"instance": {number}, "words": ["yes"]}}"#);
        for _ in 0..5 {
            let mut request = curl(cluster, "/projects/shop/environments/production/commands");
            request.args(["--header", "Content-Type: application/json", "--data", &body]);
            readers.push(Reader::stall(&mut request)?);
        }
    }
    deploy("v2")?;
    cluster.await_settled("shop", 3, "v2")
}
