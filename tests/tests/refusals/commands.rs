//! Invalid commands, their exit codes and their output.

use std::fs;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

/// Failing commands exit with their documented exit codes.
#[test]
fn errors_have_documented_exit_codes() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let bundle = cluster.write_app(&App::quick("v1")?)?;
        let mut bad_token_cli = cluster.cli();
        // Corrupt only the token's secret, which is at its end, so that the token still names the right cluster.
        let replacement_char = if bad_token_cli.token.ends_with('A') { "E" } else { "A" };
        bad_token_cli.token.truncate(bad_token_cli.token.len() - 2);
        bad_token_cli.token.push_str(replacement_char);
        bad_token_cli.token.push_str(replacement_char);
        let mut unreachable_cli = cluster.cli().with_env("TEMPS_PATIENCE", "1s");
        unreachable_cli.endpoints = vec!["127.0.0.1:1".to_owned()];
        let cases: [(&str, &temps_tests::clients::cli::Cli, &[&str], i32); 6] = [
            ("no such command", &cluster.cli(), &["frobnicate"], 2),
            ("no such project", &cluster.cli(), &["status", "-p", "nobody"], 1),
            ("no such deployment", &cluster.cli(), &["deployments", "show", "999999"], 1),
            ("wrong token", &bad_token_cli, &["cluster", "status"], 7),
            ("no node", &unreachable_cli, &["cluster", "status"], 8),
            ("confirmation without a terminal", &cluster.cli(), &["deploy", "-p", "hello", &bundle], 2),
        ];
        for (label, cli, arguments, code) in cases {
            let output = cli.run(arguments)?;
            check_eq!(output.code, code, "{label}: {output:#?}");
            check!(output.stdout.is_empty() && !output.stderr.is_empty(), "{label}: {output:#?}");
        }
        Ok(())
    })
}

/// The CLI itself rejects an invalid `temps.toml`, with the location and a suggestion.
#[test]
fn validates_temps_toml_before_upload() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let invalid_settings: [(&str, &str, &str); 3] = [
            ("health.intervall", "1s", "interval"),
            ("health.start_period", "10h", "deadline"),
            ("deploy.strategy", "hope", "strategy"),
        ];
        for (i, (path, value, expected)) in invalid_settings.into_iter().enumerate() {
            let app = App::quick(&format!("slip{i}"))?.set(path, value)?;
            let bundle = cluster.write_app(&app)?;
            let output = cluster.cli().run(&["deploy", "-p", "slip", &bundle, "-y"])?;
            check_eq!(output.code, 2, "{path}: {output:#?}");
            check!(output.stderr.contains(expected), "{path}: {}", output.stderr);
        }
        let output = cluster.cli().run(&["status", "-p", "slip"])?;
        check!(output.code != 0, "the project was created despite an invalid `temps.toml`");
        Ok(())
    })
}

/// Variable values never appear in logs or command output unless explicitly requested.
#[test]
fn secrets_are_not_printed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let secret_value = "CANARY-7f3a91";
        let app =
            |version: &str| App::quick(version)?.set("project.name", "quiet")?.env("SECRET", secret_value);
        cluster.deploy_ok(&app("v1")?)?;
        cluster.deploy(&app("v2")?.env("EXIT_AT_ONCE", "1")?)?;
        let commands: [&[&str]; 5] = [
            &["status", "-p", "quiet", "--json"],
            &["deployments", "list", "-p", "quiet", "--json"],
            &["env", "list", "-p", "quiet"],
            &["cluster", "status", "--json"],
            &["logs", "-p", "quiet"],
        ];
        for command in commands {
            let output = cluster.cli().run(command)?;
            check!(
                !output.stdout.contains(secret_value) && !output.stderr.contains(secret_value),
                "{command:?} prints the secret value"
            );
        }
        for node in &cluster.nodes {
            let log = fs::read_to_string(node.log_path())?;
            check!(!log.contains(secret_value), "the log of {} contains the secret value", node.name);
            check!(!log.contains(&cluster.cli().token), "the log of {} shows the token", node.name);
        }
        Ok(())
    })
}
