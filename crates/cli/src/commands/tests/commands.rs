use temps_wire::proto::{Instance, InstanceStory};

use super::TestUser;

#[tokio::test]
async fn run_and_exec_forward_stdin_and_exit_code() {
    let user = TestUser { stdin: "yes\n".to_owned(), ..TestUser::new().await };
    let (id, project, environment) = ("i7".to_owned(), "shop".to_owned(), "production".to_owned());
    let instance = Some(Instance { id, project, environment, ..Instance::default() });
    user.cluster().instance_history = Some(InstanceStory { instance, ..InstanceStory::default() });
    for (line, expected_request) in [
        (
            "run -p shop -- ./manage.py migrate --plan",
            "project: \"shop\", environment: \"production\", instance: None",
        ),
        ("run -p shop -e staging ./manage.py migrate --plan", "environment: \"staging\", instance: None"),
        ("exec i7 -- ./manage.py migrate --plan", "instance: Some(7)"),
        (
            "exec -p shop ./manage.py migrate --plan",
            "project: \"shop\", environment: \"production\", instance: None",
        ),
    ] {
        let output = user.run(line).await;
        assert_eq!(output.code, 3, "{line}: {output:?}");
        assert!(
            output.stdout.contains(expected_request)
                && output.stdout.ends_with(" ./manage.py|migrate|--plan\n"),
            "{line}: {output:?}"
        );
        assert_eq!(output.stderr, "yes\n", "{line}");
    }
    let output = user.run("exec -p blog i7 -- true").await;
    assert!(output.code == 6 && output.stderr.contains("i7 of shop (production)"), "{output:?}");
    let output = user.run("exec i7").await;
    assert_eq!((output.code, output.stderr.contains("temps exec i7 -- sh")), (2, true), "{output:?}");
}
