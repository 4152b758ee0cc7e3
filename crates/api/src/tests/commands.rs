use futures_util::stream;
use temps_core::command::Observation;
use temps_core::model::Role;
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::client::{Client, ClientError};
use temps_wire::proto::{CommandInput, StartCommand};

use super::cluster::{Cluster, digest, project_grant};
use super::dashboard::Browser;
use super::nodes::run_instance_on;

/// Runs a command and returns its output and exit code.
async fn run_command(client: &Client, start: StartCommand) -> Result<(String, Option<u32>), ClientError> {
    let input = [
        CommandInput { start: Some(start), ..CommandInput::default() },
        CommandInput { typed: "yes".into(), ..CommandInput::default() },
    ];
    let call = client.call(|mut api| {
        let input = input.clone();
        async move { api.run_command(stream::iter(input)).await }
    });
    let (mut lines, mut output, mut exit_code) = (call.await?, String::new(), None);
    while let Some(line) = lines.message().await? {
        output.push_str(std::str::from_utf8(&line.text).unwrap());
        exit_code = line.exit_code.or(exit_code);
    }
    Ok((output, exit_code))
}

fn command_for_instance(instance: u64) -> StartCommand {
    let argv = vec!["./manage.py".to_owned(), "shell".to_owned(), "--password=x".to_owned()];
    StartCommand { instance: Some(instance), words: argv, ..StartCommand::default() }
}

#[tokio::test]
async fn forwards_command_to_node_running_the_instance() {
    let cluster = Cluster::start(3).await;
    run_instance_on(&cluster, 2).await;
    for node in 0..3 {
        let result = run_command(&cluster.client_for_node(node), command_for_instance(1)).await.unwrap();
        assert_eq!(result, ("n2 beside i1 ./manage.py shell --password=x: yes".to_owned(), Some(7)));
    }
    let state = cluster.log.state();
    let last_entry = state.audit.entries.values().next_back().unwrap();
    assert_eq!(
        (last_entry.operation.as_str(), last_entry.object.as_str()),
        ("command run", "shop (production), i1: ./manage.py shell")
    );

    let error = run_command(&cluster.client(), command_for_instance(9)).await.unwrap_err();
    assert_eq!(error.to_string(), "there is no instance i9");
    let empty_command = StartCommand { words: vec![" ".to_owned()], ..command_for_instance(1) };
    assert_eq!(
        run_command(&cluster.client(), empty_command).await.unwrap_err().to_string(),
        "there is no command to run"
    );
}

#[tokio::test]
async fn runs_a_command_with_the_release_of_a_deployment_or_says_why_not() {
    let cluster = Cluster::start(1).await;
    run_instance_on(&cluster, 1).await;
    cluster.report(1, Observation::Artifact { digest: digest("bundle"), stored: true }).await;
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let standalone = StartCommand {
        project,
        environment,
        words: vec!["ls".to_owned()],
        notes: true,
        ..StartCommand::default()
    };
    let error_of = async |cluster: &Cluster, start: &StartCommand| {
        run_command(&cluster.client(), start.clone()).await.unwrap_err().to_string()
    };
    assert_eq!(run_command(&cluster.client(), standalone.clone()).await.unwrap().0, "n1 ls: yes");
    let state = cluster.log.state();
    assert_eq!(
        state.audit.entries.values().next_back().unwrap().object,
        "shop (production): ls (deployment #1)"
    );
    let beside = StartCommand { beside: true, ..standalone.clone() };
    assert_eq!(error_of(&cluster, &beside).await, "shop (production) has no release yet");
    let without_notes = StartCommand { notes: false, ..standalone.clone() };
    assert_eq!(error_of(&cluster, &without_notes).await, "shop (production) has no release yet");
    let both = StartCommand { deployment: Some(1), ..command_for_instance(1) };
    assert!(error_of(&cluster, &both).await.ends_with("specify only one"));

    let browser = Browser::sign_in(&cluster).await;
    assert!(browser.get("/projects/shop/production").await.text.contains("<option value=\"1\">#1"));
    let run = async |deployment| {
        let values = [("command", "ls"), ("deployment", deployment)];
        browser.submit("/projects/shop/production", "RunCommand", &values).await
    };
    assert!(run("1").await.page.contains("n1 ls"));
    let form = browser
        .fill("/projects/shop/production", "RunCommand", &[("command", "ls"), ("deployment", "1")])
        .await;
    assert!(browser.send(&form).await.page.contains("n1 ls"));
    browser.send(&form).await.refused("", "not started again");
    run("2").await.refused("deployment", "has no deployment #2");
    run("x").await.refused("deployment", "whole number");

    let mut state = (*cluster.log.state()).clone();
    state.nodes.update_where(|_| true, |node| node.artifacts = Default::default());
    let error = error_of(&cluster.serve_state(state).await, &standalone).await;
    assert!(error.contains("has been removed from the nodes; deploy it again"), "{error}");
}

#[tokio::test]
async fn running_commands_requires_deployer_role() {
    let cluster = Cluster::start(1).await;
    run_instance_on(&cluster, 1).await;
    for (name, project, role, expected) in [
        (
            "viewer",
            "shop",
            Role::Viewer,
            "token \"viewer\" is a viewer there; running commands needs a deployer",
        ),
        ("stranger", "blog", Role::Deployer, "there is no instance i1"),
    ] {
        let token = ApiToken::random(cluster.admin_token.fingerprint());
        cluster.register_token(name, &token, project_grant(project, role)).await;
        assert_eq!(
            run_command(&cluster.client_with_token(&token), command_for_instance(1))
                .await
                .unwrap_err()
                .to_string(),
            expected
        );
    }
}
