//! Rotation of the cluster's certificate authority, and the sandbox that keeps applications from reading node
//! files.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::{self, Node, NodeHost};
use temps_tests::error::{Context, Result};
use temps_tests::load::{Load, RequestMix, Target};
use temps_tests::{check, check_eq, paths, wait};

/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "3s";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The message that a server logs if it cannot sandbox applications.
const NO_LANDLOCK_MESSAGE: &str = "the kernel has no Landlock";
/// UID and GID of the user `nobody`.
const NOBODY_ID: u32 = 65_534;

/// Rotates the certificate authority under load, while a server restarts and another machine joins.
#[test]
#[ignore = "slow"]
fn the_certificate_authority_is_replaced_and_fails_no_request() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let token_cli = cluster.cli();
    // A logged-in user whose token is stored in a file.
    let user_cli = cluster.cli().with_env("TEMPS_TOKEN", "").with_env("TEMPS_ENDPOINTS", "");
    let endpoint = cluster.nodes[0].config.listen_addr.to_string();
    user_cli.text(&["login", &endpoint, "--token", &token_cli.token])?;

    let edges = cluster.edges().into_iter().map(|edge| Target { cli: Some(user_cli.clone()), ..edge });
    let load = Load::start(edges.collect(), RequestMix::all_kinds("hello.localhost"));
    user_cli.text(&["cluster", "rotate-ca"])?;
    let output = token_cli.run(&["status"])?;
    check!(output.code == 0 && output.stderr.contains("TEMPS_TOKEN"), "{output:#?}");
    cluster.nodes[0].kill()?;
    cluster.nodes[0].restart()?;
    let token = user_cli.json(&["cluster", "token"])?;
    let mut node = cluster.new_node("n4", LEASE)?;
    node.launch(&["--join", &endpoint, "--token", token["token"].as_str().unwrap_or_default()])?;
    cluster.nodes.push(node);
    wait::until("another machine to join", TIMEOUT, || cluster.up_node_count() == 4)?;

    user_cli.text(&["cluster", "rotate-ca", "--finish", "-y"])?;
    let is_refused = || token_cli.run(&["status"]).is_ok_and(|output| output.code == 7);
    wait::until("the old CA to be distrusted", TIMEOUT, is_refused)?;
    for node in &mut cluster.nodes {
        node.kill()?;
        node.restart()?;
        // A restarted node never presents the old CA, even briefly.
        let output = user_cli.run(&["status"])?;
        check_eq!(output.code, 0, "{output:#?}");
    }
    let bundle = cluster.write_app(&App::quick("v2")?)?;
    let output = user_cli.run(&["deploy", "-p", "hello", &bundle, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.close()
}

/// An application runs as the same user as its server, as in the packaged setup, but cannot read the node's
/// data.
#[test]
#[ignore = "needs root"]
fn an_application_cannot_read_the_keys_of_its_node() -> Result {
    check!(
        nix::unistd::geteuid().is_root(),
        "only root can create a directory that other users cannot write to"
    );
    let root = tempfile::Builder::new().prefix("temps-test-").tempdir_in("/var/lib")?;
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755))?;
    let binary = root.path().join("temps");
    fs::copy(paths::temps_binary()?, &binary)?;
    let wrapper_script = root.path().join("server");
    let setpriv_command = format!("setpriv --reuid={NOBODY_ID} --regid={NOBODY_ID} --clear-groups");
    fs::write(&wrapper_script, format!("#!/bin/sh\nexec {setpriv_command} {} \"$@\"\n", binary.display()))?;
    fs::set_permissions(&wrapper_script, fs::Permissions::from_mode(0o755))?;
    let mut node =
        Node::prepare(root.path(), "n1", &wrapper_script, node::loopback_config(LEASE)?, NodeHost::Loopback)?;
    chown(node.dir(), Some(NOBODY_ID), Some(NOBODY_ID))?;
    node.launch(&["--bootstrap"])?;
    let check_result = check_key_unreadable(&node, root.path(), &binary);
    node.destroy()?;
    check!(!fs::read_to_string(node.log_path())?.contains(NO_LANDLOCK_MESSAGE), "{NO_LANDLOCK_MESSAGE}");
    check_result.context(node.log_tail(20))
}

fn check_key_unreadable(node: &Node, root: &Path, binary: &Path) -> Result {
    let token = wait::find("the initial admin token", TIMEOUT, || {
        fs::read_to_string(node.dir().join("admin-token")).ok().filter(|text| !text.is_empty())
    })?;
    let cli = Cli {
        binary: binary.to_owned(),
        endpoints: vec![node.config.listen_addr.to_string()],
        token: token.trim().to_owned(),
        home: root.to_owned(),
        variables: Vec::new(),
        timeout: TIMEOUT,
        namespace: None,
    };
    wait::until("the node to become leader", TIMEOUT, || {
        cli.json(&["cluster", "status"]).is_ok_and(|status| status["quorum"] == true)
    })?;
    let key_path = node.dir().join("identity/node.key").display().to_string();
    let command = format!("cat {key_path}; echo mine > $HOME/mine && cat $HOME/mine; exec ./hello");
    let app = App::quick("v1")?
        .set("processes.web.command", command.as_str())?
        .set("processes.web.instances", 1)?;
    let bundle = app.write(root, temps_tests::cluster::backend::Backend::Processes)?;
    let output = cli.run(&["deploy", "-p", "hello", &bundle.to_string_lossy(), "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    let log = cli.text(&["logs", "-p", "hello"])?;
    check!(log.contains("Permission denied") && log.contains("mine"), "{log}");
    check!(!log.contains("PRIVATE KEY"), "the application read the node's key");
    for args in [&["run", "-p", "hello", "--", "cat", &key_path][..], &["exec", "i1", "--", "cat", &key_path]]
    {
        let output = cli.run(args)?;
        check!(output.code != 0 && output.stderr.contains("Permission denied"), "{output:#?}");
    }
    Ok(())
}
