//! Variable values never appear in output, even on failure or at trace level.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

const VARIABLE_VALUE: &str = "CANARY-7f3a91";
/// A secret, which must not be stored in plaintext in any file of the cluster.
const SECRET: &str = "CANARY-secret-51c0";

/// Scans text for `VARIABLE_VALUE` and records where it was found.
#[derive(Default)]
struct LeakScanner(Vec<String>);

impl LeakScanner {
    fn scan(&mut self, location: &str, text: &str) {
        if text.contains(VARIABLE_VALUE) {
            self.0.push(location.to_owned());
        }
    }
}

#[test]
#[ignore = "slow"]
fn variable_values_never_appear_in_output() -> Result {
    with_cluster(Backend::Processes, never_prints_variable_values)
}

#[test]
#[ignore = "needs Docker"]
fn variable_values_never_appear_in_output_on_containers() -> Result {
    with_cluster(Backend::Docker, never_prints_variable_values)
}

/// Runs successful and failing deployments while every node logs at trace level. One variable comes from
/// `temps.toml` and one from the CLI.
fn never_prints_variable_values(cluster: &mut Cluster) -> Result {
    cluster.deploy_ok(&App::quick("v0")?)?;
    for node in &mut cluster.nodes {
        node.log_filter = Some("trace");
        node.kill()?;
        node.restart()?;
    }
    cluster.heal()?;
    let mut scanner = LeakScanner::default();
    let assignment = format!("TYPED={VARIABLE_VALUE}");
    scanner.scan("env set", &cluster.cli().text(&["env", "set", "-p", "hello", &assignment])?);
    let secret_path = cluster.root().join("secret.txt");
    fs::write(&secret_path, SECRET)?;
    let path_arg = secret_path.to_string_lossy().into_owned();
    cluster.cli().text(&["secrets", "set", "DB_PASSWORD", "-p", "hello", "--file", &path_arg])?;
    fs::remove_file(&secret_path)?;
    let app = |version: &str| App::quick(version)?.env("FROM_FILE", VARIABLE_VALUE);
    for (app, phase) in [
        (app("good")?, "succeeded"),
        (app("exits")?.env("EXIT_AT_ONCE", "1")?, "rolled_back"),
        (app("ill")?.env("NEVER_HEALTHY", "1")?, "rolled_back"),
        (app("missing")?.set("processes.web.command", "./no-such-program")?, "rolled_back"),
    ] {
        let (output, deployment) = cluster.deploy(&app)?;
        check_eq!(deployment.phase, phase, "{}", deployment.timeline());
        scanner.scan(app.version(), &format!("{}{}", output.stdout, output.stderr));
        let number = deployment.number.to_string();
        for subcommand in ["show", "timeline", "metrics"] {
            scanner.scan(subcommand, &cluster.cli().text(&["deployments", subcommand, &number])?);
            scanner.scan(subcommand, &cluster.cli().json(&["deployments", subcommand, &number])?.to_string());
        }
    }
    for args in
        [&["status"][..], &["env", "list", "-p", "hello"], &["deployments", "list"], &["nodes", "list"]]
    {
        scanner.scan(args[0], &cluster.cli().json(args)?.to_string());
    }
    let dry_run_bundle = cluster.write_app(&app("dry")?)?;
    scanner.scan("dry run", &cluster.cli().text(&["deploy", "-p", "hello", &dry_run_bundle, "--dry-run"])?);
    for node in &mut cluster.nodes {
        scanner.scan(&format!("log of {}", node.name), &fs::read_to_string(node.log_path())?);
        check!(
            fs::read_to_string(node.log_path())?.contains("TRACE"),
            "{} does not log at trace level",
            node.name
        );
        scan_non_private_files(node.dir(), &mut scanner)?;
        scanner.0.extend(files_with_secret(node.dir())?);
        node.log_filter = None;
        node.kill()?;
        node.restart()?;
    }
    cluster.heal()?;
    check_eq!(scanner.0, Vec::<String>::new(), "the variable's value leaked");
    cluster.cli().text(&["secrets", "rm", "-p", "hello", "DB_PASSWORD", "-y"])?;
    cluster.cli().text(&["env", "unset", "-p", "hello", "TYPED"]).map(drop)
}

/// Returns the files under `dir` that contain the secret in plaintext.
fn files_with_secret(dir: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let (path, file_type) = (entry.as_ref().map(|e| e.path()), entry.as_ref().map(|e| e.file_type()));
        let (Ok(path), Ok(Ok(file_type))) = (path, file_type) else { continue };
        if file_type.is_dir() {
            files.extend(files_with_secret(&path)?);
        } else if file_type.is_file() {
            // The store creates and deletes log and table files at any time.
            let Ok(bytes) = fs::read(&path) else { continue };
            if bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes()) {
                files.push(path.display().to_string());
            }
        }
    }
    Ok(files)
}

/// Scans the files under `dir` that group or other users can access.
fn scan_non_private_files(dir: &Path, scanner: &mut LeakScanner) -> Result {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        if entry.metadata()?.permissions().mode() & 0o077 == 0 {
            continue;
        }
        if file_type.is_dir() {
            scan_non_private_files(&entry.path(), scanner)?;
        } else if file_type.is_file() {
            let text = String::from_utf8_lossy(&fs::read(entry.path())?).into_owned();
            scanner.scan(&entry.path().display().to_string(), &text);
        }
    }
    Ok(())
}
