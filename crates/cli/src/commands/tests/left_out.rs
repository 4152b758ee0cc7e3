//! Tests for what `deploy` says about the files that it does not upload.

use serde_json::{Value, json};
use temps_identity::recovery::RecoverySecret;
use temps_identity::token::{ApiToken, Fingerprint, JoinToken};
use temps_wire::proto::Node;

use super::{TestUser, detail, success_events};

const IGNORED: &str = "Git ignores these paths, so they are not uploaded: dist/, .env\nTo upload one, add the line `!/PATH` to ";

async fn user_with_ignored_files(runtime: &str) -> TestUser {
    let user = TestUser::new().await;
    let node = Node { status: "up".to_owned(), runtime: runtime.to_owned(), ..Node::default() };
    user.cluster().nodes = vec![node];
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user.write_file("app/temps.toml", "[processes.web]\ncommand = \"dist/server\"\n");
    user.write_file("app/Dockerfile", "FROM scratch\nCOPY . .\n");
    user.write_file("app/.gitignore", "dist\n.env\n");
    user.write_file("app/dist/server", "");
    user.write_file("app/.env", "");
    user
}

#[tokio::test]
async fn only_a_failure_or_a_dry_run_lists_what_git_ignores() {
    for runtime in ["process", "docker"] {
        let user = user_with_ignored_files(runtime).await;
        let output = user.run("deploy my-app app -y").await;
        assert!(output.code == 0 && !output.stderr.contains("Git"), "{output:?}");
        let output = user.run("deploy my-app app --dry-run").await;
        assert!(output.stderr.contains(IGNORED), "{output:?}");
        for (phase, code) in [("failed", 4), ("rolled_back", 3)] {
            user.cluster().deployment_detail = detail(phase);
            let output = user.run("deploy my-app app -y").await;
            assert!(output.code == code && output.stderr.contains(IGNORED), "{output:?}");
        }
    }
}

#[tokio::test]
async fn warns_about_each_file_with_a_key_or_token() {
    let user = user_with_ignored_files("process").await;
    let cluster = Fingerprint([7; 32]);
    user.write_file("app/a", &ApiToken::random(cluster).reveal());
    user.write_file("app/b", &JoinToken::random(cluster).reveal());
    user.write_file("app/c", &RecoverySecret::random().reveal());
    let output = user.run("deploy my-app app -y").await;
    for (path, kind) in [("a", "Temps API token"), ("b", "Temps join token"), ("c", "recovery key")] {
        let warning = format!("warning: {path} is not uploaded, because it contains a {kind};");
        assert!(output.code == 0 && output.stderr.contains(&warning), "{output:?}");
    }
    let output = user.run("deploy my-app app --dry-run --json").await;
    assert_eq!(
        serde_json::from_str::<Value>(&output.stdout).unwrap()["bundle"]["left_out"],
        json!({ "git_ignored": ["dist/", ".env"], "credentials": ["a", "b", "c"] })
    );
}
