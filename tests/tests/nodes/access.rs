//! Access control on every node, and the audit log.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::acme::generate_certificate;
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

fn with_token(cli: Cli, token: &str) -> Cli {
    Cli { token: token.trim().to_owned(), ..cli }
}

/// Returns the audit entries after log index `after`.
fn audit_entries(cluster: &Cluster, after: u64) -> Result<Vec<Value>> {
    let listing = cluster.cli().json(&["audit", "--limit", "1000"])?;
    let entries = listing["entries"].as_array().cloned().unwrap_or_default();
    Ok(entries.into_iter().filter(|entry| entry["index"].as_u64() > Some(after)).collect())
}

fn last_audit_index(cluster: &Cluster) -> Result<u64> {
    let listing = cluster.cli().json(&["audit", "--limit", "1"])?;
    listing["entries"][0]["index"]
        .as_u64()
        .ok_or_else(|| TestError::new(format!("the audit log has no entries: {listing}")))
}

/// A project-scoped token can deploy to its project through any node, but cannot see or change other
/// projects.
#[test]
#[ignore = "slow"]
fn project_token_cannot_access_other_projects() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let hidden_deployment = cluster.deploy_ok(&App::named("hidden", "v1")?)?;
        let number = hidden_deployment.number.to_string();
        cluster.create_project("own")?;
        let token = cluster.cli().text(&[
            "tokens",
            "create",
            "own-ci",
            "--role",
            "deployer",
            "--project",
            "own",
            "--expires",
            "1h",
        ])?;
        for (node, version) in ["v1", "v2", "v3"].into_iter().enumerate() {
            let cli = with_token(cluster.cli_at(&[node]), &token);
            let directory = cluster.write_app(&App::named("own", version)?)?;
            let output = cli.run(&["deploy", "own", &directory, "-y"])?;
            check_eq!(output.code, 0, "{output:#?}");
            let projects = cli.json(&["projects", "list"])?;
            check_eq!(projects["projects"], serde_json::json!(["own"]), "{projects}");
            for args in [&["deployments", "list"][..], &["status"], &["domains", "list"]] {
                let text = cli.json(args)?.to_string();
                check!(!text.contains("hidden"), "{args:?} reveals another project: {text}");
            }
            // Hidden resources get the same response as nonexistent ones.
            for args in [
                &["deployments", "show", &number][..],
                &["deployments", "cancel", &number, "-y"],
                &["logs", "-p", "hidden"],
                &["env", "list", "-p", "hidden"],
                &["status", "-p", "hidden"],
            ] {
                let output = cli.run(args)?;
                check!(output.code != 0 && output.stderr.contains("there is no"), "{args:?}: {output:#?}");
            }
            for args in [
                &["deploy", "hidden", &directory, "-y"][..],
                &["scale", "web=2", "-p", "hidden"],
                &["env", "set", "-p", "hidden", "A=1"],
                &["cluster", "status"],
                &["nodes", "show", "n1"],
                &["tokens", "list"],
                &["tokens", "create", "more", "--role", "admin"],
                &["audit"],
            ] {
                let output = cli.run(args)?;
                check_eq!(output.code, 7, "{args:?}: {output:#?}");
            }
        }
        check_eq!(
            cluster.deployment(hidden_deployment.number)?.phase,
            "succeeded",
            "the hidden deployment was modified"
        );

        // A certificate that also covers a domain outside the project is refused, because edges would serve it
        // for that domain, even for the dashboard's domain.
        for (names, code) in [(&["own.example.com", "dash.example.com"][..], 7), (&["own.example.com"], 0)] {
            let [chain, key, _] = generate_certificate(names)?;
            let files = [("own-chain.pem", chain), ("own-key.pem", key)].map(|(name, text)| {
                let path = cluster.root().join(name);
                fs::write(&path, text).map(|()| path.to_string_lossy().into_owned())
            });
            let [chain, key] = files;
            let (chain, key) = (chain?, key?);
            let args = ["domains", "add", "own.example.com", "-p", "own", "--cert", &chain, "--key", &key];
            let output = with_token(cluster.cli(), &token).run(&args)?;
            check_eq!(output.code, code, "{names:?}: {output:#?}");
            check!(
                code == 0 || output.stderr.contains("the certificate also covers dash.example.com"),
                "{output:#?}"
            );
        }
        cluster.cli().text(&["domains", "rm", "own.example.com"])?;

        // Every node rejects the token as soon as the revoke command returns.
        cluster.cli().text(&["tokens", "revoke", "own-ci"])?;
        for node in 0..cluster.nodes.len() {
            let output = with_token(cluster.cli_at(&[node]), &token).run(&["whoami"])?;
            check!(output.code == 7 && output.stderr.contains("revoked"), "{output:#?}");
        }
        Ok(())
    })
}

/// Each change has exactly one audit entry, even across leader changes, and every node has the same hash
/// chain.
#[test]
fn each_change_has_one_audit_entry_in_one_chain() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("audited", "v1")?)?;
        let start_index = last_audit_index(cluster)?;
        let secret_value = "CANARY-5f1c20";
        let cli = cluster.cli();
        cli.text(&["env", "set", "-p", "audited", &format!("SECRET={secret_value}")])?;
        cli.text(&["scale", "web=2", "-p", "audited"])?;
        // The CLI retries until a new leader responds; the retries count as one change.
        let leader = cluster.leader()?;
        cluster.nodes[leader].kill()?;
        cli.text(&["projects", "create", "audited-too"])?;
        cluster.heal()?;
        let token = cli.text(&["tokens", "create", "auditee", "--role", "viewer"])?;
        let viewer_cli = with_token(cluster.cli(), &token);
        let output = viewer_cli.run(&["projects", "create", "never"])?;
        check_eq!(output.code, 7, "{output:#?}");
        cli.text(&["tokens", "revoke", "auditee"])?;

        let entries = audit_entries(cluster, start_index)?;
        let actual_entries: Vec<_> = entries
            .iter()
            .map(|entry| (entry["operation"].as_str(), entry["by"].as_str(), entry["outcome"].as_str()))
            .collect();
        let expected_entry = |operation| (Some(operation), Some("admin"), Some("done"));
        check_eq!(
            actual_entries,
            ["variables set", "scale", "project create", "token create", "token revoke"]
                .map(expected_entry)
                .to_vec(),
            "{entries:#?}"
        );
        check!(
            entries.iter().all(|entry| entry["from"].is_string()),
            "an entry has no client address: {entries:#?}"
        );
        check!(
            !serde_json::to_string(&entries)?.contains(secret_value),
            "the audit log contains a variable value"
        );

        wait::until("every node to report the same audit chain", TIMEOUT, || {
            let results: Vec<_> = (0..cluster.nodes.len())
                .map(|node| cluster.cli_at(&[node]).json(&["audit", "--verify"]).ok())
                .collect();
            let all_equal = results.iter().all(|result| result == &results[0]);
            all_equal && results[0].as_ref().is_some_and(|result| result["verified"] == true)
        })
    })
}

/// The initial setup code appears once, in the founding node's server log only. Invitation codes are never
/// logged.
#[test]
fn logs_setup_code_once_and_protects_last_admin() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let read_logs = |cluster: &Cluster| -> Result<Vec<String>> {
            cluster.nodes.iter().map(|node| Ok(fs::read_to_string(node.log_path())?)).collect()
        };
        let code_counts: Vec<_> =
            read_logs(cluster)?.iter().map(|log| log.matches("tempscode1.").count()).collect();
        check_eq!(code_counts, [1, 0, 0], "only the founding node logs a code, once");

        let cli = cluster.cli();
        cluster.create_project("own")?;
        let code =
            cli.text(&["people", "add", "anna@example.com", "--role", "deployer", "--project", "own"])?;
        check!(code.starts_with("tempscode1."), "{code}");
        let users = cli.json(&["people", "list"])?;
        check_eq!(users["people"][0]["projects"]["own"], "deployer", "{users}");
        cli.text(&["people", "set", "anna@example.com", "--disable"])?;
        let output = cli.run(&["people", "add", "admin", "--role", "viewer"])?;
        check!(
            output.code == 6 && output.stderr.contains("a token named \"admin\" already exists"),
            "{output:#?}"
        );
        let output = cli.run(&["tokens", "revoke", "admin"])?;
        check!(output.code == 6 && output.stderr.contains("last admin"), "{output:#?}");
        cli.text(&["people", "rm", "anna@example.com"])?;
        check!(
            !read_logs(cluster)?.iter().any(|log| log.contains(code.trim())),
            "an invitation code appears in a server log"
        );
        Ok(())
    })
}
