//! Tests for stopping, starting, restarting and removing applications.

use clap::Parser;
use temps_wire::proto::{EnvironmentStatus, HostName};

use super::{Cli, TestUser, detail, success_events};

fn environment(name: &str) -> EnvironmentStatus {
    EnvironmentStatus {
        project: "my-app".to_owned(),
        environment: name.to_owned(),
        release: Some(3),
        hosts: vec![format!("my-app-{name}.localhost")],
        ..EnvironmentStatus::default()
    }
}

#[tokio::test]
async fn stops_and_starts_application() {
    let user = TestUser::new().await;
    let output = user.run("stop -p my-app -e staging").await;
    assert_eq!((output.code, user.cluster().lifecycle_calls.len()), (2, 0), "{output:?}");
    let output = user.run("stop -p my-app -e staging -y").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stderr.contains("temps start -p my-app -e staging"), "{output:?}");
    assert_eq!(user.run("start -p my-app -e staging").await.code, 0);
    assert_eq!(user.cluster().lifecycle_calls, ["stop staging", "start staging"]);
}

#[tokio::test]
async fn restart_names_only_the_environment() {
    let user = TestUser::new().await;
    user.cluster().deployment_detail = detail("succeeded");
    user.cluster().events = success_events();
    assert_eq!(user.run("restart -p my-app -y").await.code, 0);
    let restart = user.cluster().restarts.pop().unwrap();
    assert_eq!([restart.project, restart.environment], ["my-app", "production"]);
}

#[tokio::test]
async fn removing_project_requires_confirmation() {
    let user = TestUser::new().await;
    user.cluster().environments = vec![environment("production"), environment("staging")];
    let output = user.run("projects rm my-app").await;
    assert_eq!(output.code, 2, "{output:?}");
    assert!(output.stderr.contains("staging: no instances at my-app-staging.localhost"), "{output:?}");

    assert_eq!(user.run("projects rm my-app -e staging -y").await.code, 0);
    assert_eq!(user.cluster().environments.len(), 1);
    let output = user.run("projects rm my-app -y").await;
    assert_eq!((output.code, output.stdout.as_str()), (0, "Removed project my-app.\n"), "{output:?}");
    assert_eq!(user.cluster().lifecycle_calls, ["remove_environment staging", "remove_project my-app"]);
}

#[tokio::test]
async fn removal_names_linking_projects_before_confirmation() {
    let user = TestUser::new().await;
    let linking = |project: &str, name: &str, target: &str| {
        let link =
            HostName { project: "my-app".to_owned(), environment: target.to_owned(), ..HostName::default() };
        EnvironmentStatus { project: project.to_owned(), names: vec![link], ..environment(name) }
    };
    user.cluster().environments = vec![
        linking("my-app", "production", "production"),
        linking("shop", "production", "production"),
        linking("shop", "pr-1", "preview"),
        linking("blog", "staging", "staging"),
    ];
    for (arguments, sources) in [
        ("", "shop (production), shop (pr-1), blog (staging)"),
        (" -e preview", "shop (pr-1)"),
        (" -e staging", "blog (staging)"),
    ] {
        let output = user.run(&format!("projects rm my-app{arguments}")).await;
        let warning = format!("This breaks the links from {sources}. Any volumes stay on their nodes.");
        assert!(output.code == 2 && output.stderr.contains(&warning), "{output:?}");
    }
    assert!(user.cluster().lifecycle_calls.is_empty());
}

#[tokio::test]
async fn scale_reset_restores_counts_from_temps_toml() {
    let user = TestUser::new().await;
    let output = user.run("scale --reset web -p my-app").await;
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(user.run("scale --reset -p my-app").await.code, 0);
    assert_eq!(user.cluster().lifecycle_calls, ["reset_scale web", "reset_scale "]);
    assert!(Cli::try_parse_from(["temps", "scale", "-p", "my-app"]).is_err());
}
