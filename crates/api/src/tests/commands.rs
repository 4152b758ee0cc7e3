use futures_util::stream;
use temps_core::model::Role;
use temps_identity::token::ApiToken;
use temps_ledger::Ledger;
use temps_wire::client::{Client, ClientError};
use temps_wire::proto::{CommandInput, StartCommand};

use super::cluster::{Cluster, within};
use super::nodes::runs_on;

/// What was printed, and the exit code.
async fn run(client: &Client, start: StartCommand) -> Result<(String, Option<u32>), ClientError> {
    let input = [
        CommandInput { start: Some(start), ..CommandInput::default() },
        CommandInput { typed: "yes".into(), ..CommandInput::default() },
    ];
    let opening = client.call(|mut api| {
        let input = input.clone();
        async move { api.run_command(stream::iter(input)).await }
    });
    let (mut lines, mut printed, mut code) = (opening.await?, String::new(), None);
    while let Some(line) = lines.message().await? {
        printed.push_str(std::str::from_utf8(&line.text).unwrap());
        code = line.exit_code.or(code);
    }
    Ok((printed, code))
}

fn beside(instance: u64) -> StartCommand {
    let words = vec!["./manage.py".to_owned(), "shell".to_owned(), "--password=x".to_owned()];
    StartCommand { instance: Some(instance), words, ..StartCommand::default() }
}

#[tokio::test]
async fn a_command_runs_on_the_node_of_its_instance_whichever_node_is_asked() {
    let cluster = Cluster::start(3).await;
    runs_on(&cluster, 2).await;
    for node in 0..3 {
        let answer = run(&cluster.client_of(node), beside(1)).await.unwrap();
        assert_eq!(answer, ("n2 beside i1 ./manage.py shell --password=x: yes".to_owned(), Some(7)));
    }
    let state = cluster.log.state();
    let last = state.audit.entries.values().next_back().unwrap();
    assert_eq!(
        (last.operation.as_str(), last.object.as_str()),
        ("command run", "shop (production), i1: ./manage.py shell")
    );

    let missing = run(&cluster.client(), beside(9)).await.unwrap_err();
    assert_eq!(missing.to_string(), "there is no instance i9");
    let alone =
        StartCommand { project: "shop".to_owned(), environment: "production".to_owned(), ..beside(1) };
    let alone = StartCommand { instance: None, ..alone };
    let refused = run(&cluster.client(), alone).await.unwrap_err().to_string();
    assert_eq!(refused, "shop (production) has no release yet");
    let empty = StartCommand { words: vec![" ".to_owned()], ..beside(1) };
    assert_eq!(run(&cluster.client(), empty).await.unwrap_err().to_string(), "there is no command to run");
}

#[tokio::test]
async fn commands_are_run_by_who_may_deploy_there() {
    let cluster = Cluster::start(1).await;
    runs_on(&cluster, 1).await;
    for (name, project, role, says) in [
        (
            "viewer",
            "shop",
            Role::Viewer,
            "token \"viewer\" is a viewer there; running commands needs a deployer",
        ),
        ("stranger", "blog", Role::Deployer, "there is no instance i1"),
    ] {
        let token = ApiToken::random(cluster.admin.fingerprint());
        cluster.grant(name, &token, within(project, role)).await;
        assert_eq!(run(&cluster.client_with(&token), beside(1)).await.unwrap_err().to_string(), says);
    }
}
