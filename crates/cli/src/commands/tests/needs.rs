//! Tests for how `init` meets an application's needs, and how `deploy` warns about them.

use serde_json::Value;
use temps_wire::proto::Node;

use super::{TestUser, detail, success_events};

async fn user_with_application() -> TestUser {
    let user = TestUser::new().await;
    user.cluster().nodes =
        vec![Node { status: "up".to_owned(), runtime: "docker".to_owned(), ..Node::default() }];

    user.write_file("shop/Dockerfile", "FROM python\nCOPY . .\nCMD python app.py");
    user.write_file("shop/app.py", "key = os.environ['SECRET_KEY']\nstripe = os.environ['STRIPE_KEY']\n");
    user
}

fn secrets(user: &TestUser) -> Vec<(String, String)> {
    let requests = user.cluster().secret_requests.clone();
    requests.into_iter().flat_map(|request| request.set).map(|secret| (secret.name, secret.value)).collect()
}

#[tokio::test]
async fn init_changes_the_cluster_only_on_request_and_only_once() {
    let user = user_with_application().await;
    let output = user.run("init shop").await;
    assert!(output.code == 0 && output.stderr.contains("temps init shop --provision"), "{output:?}");
    assert_eq!(secrets(&user), []);
    for line in ["init shop --provision --json", "init shop --provision --force --json"] {
        let output = user.run(line).await;
        let json: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_eq!(json["unmet_needs"][0]["name"], "STRIPE_KEY");
        let [(name, value)]: [_; 1] = secrets(&user).try_into().unwrap();
        assert_eq!((&*name, value.len()), ("SECRET_KEY", 64));
        assert!(!format!("{output:?}").contains(&value));
    }
}

#[tokio::test]
async fn init_asks_only_with_a_flag() {
    let mut user = user_with_application().await;
    user.write_file("shop/app.py", "key = os.environ['SECRET_KEY']");
    assert_eq!(user.run("init shop --interactive").await.code, 2);
    user.is_terminal = true;
    "y\n".clone_into(&mut user.stdin);
    let output = user.run("init shop").await;
    assert!(output.code == 0 && !output.stderr.contains("[y/N]") && secrets(&user).is_empty(), "{output:?}");
    assert!(output.stderr.contains("can be incomplete"), "{output:?}");
    assert!(output.stderr.contains("still missing: SECRET_KEY;"), "{output:?}");
    let output = user.run("init shop --interactive").await;
    assert_eq!((output.code, secrets(&user).len()), (0, 1), "{output:?}");
    assert!(output.stderr.contains("[y/N]") && !output.stderr.contains("still missing"), "{output:?}");
}

#[tokio::test]
async fn provision_turns_on_the_waiting_settings_of_an_edited_file() {
    let user = user_with_application().await;
    user.write_file("shop/app.py", "url = os.environ['APP_URL']");
    let read_file = || std::fs::read_to_string(user.dir().join("shop/temps.toml")).unwrap();
    let output = user.run("init shop").await;
    assert!(
        output.stderr.contains("temps init shop --provision") && read_file().contains("# APP_URL"),
        "{output:?}"
    );
    let edited = read_file().replace("instances = 2", "instances = 3");
    user.write_file("shop/temps.toml", &edited);
    let output = user.run("init shop --provision").await;
    assert!(output.code == 0 && !output.stderr.contains("still missing"), "{output:?}");
    assert_eq!(
        read_file(),
        edited.replace("# APP_URL = ", "APP_URL = ").replace("; waits for --provision", "")
    );
}

#[tokio::test]
async fn a_deployed_application_gets_warnings_but_no_new_key() {
    let user = user_with_application().await;
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    user.cluster().environments =
        vec![temps_wire::proto::EnvironmentStatus { release: Some(1), ..Default::default() }];
    assert_eq!(user.run("init shop --provision").await.code, 6);
    assert_eq!(secrets(&user), []);
    for line in ["deploy ./shop -y", "deploy ./shop --dry-run"] {
        let output = user.run(line).await;
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stderr.contains("SECRET_KEY: a random key (SECRET_KEY in app.py)"), "{output:?}");
        assert!(output.stderr.contains("temps secrets set STRIPE_KEY -p shop"), "{output:?}");
    }
}

#[tokio::test]
async fn a_secret_is_not_advised_as_a_build_argument() {
    let user = user_with_application().await;
    user.write_file("shop/Dockerfile", "FROM python\nARG SECRET_KEY\nCMD python app.py");
    user.run("init shop --provision").await;
    assert_eq!(secrets(&user).len(), 1);
    let output = user.run("deploy ./shop --dry-run").await;
    assert!(output.code == 0 && !output.stderr.contains("args = "), "{output:?}");
}

#[tokio::test]
async fn init_provides_nothing_for_an_image_that_no_node_can_run() {
    let user = user_with_application().await;
    "process".clone_into(&mut user.cluster().nodes[0].runtime);
    let output = user.run("init shop --provision").await;
    assert!(output.code == 6 && output.stderr.contains("no node runs containers"), "{output:?}");
    user.write_file("shop/temps.toml", "[project]\nname = 'shop'");
    assert_eq!(user.run("init shop --provision").await.code, 6);
    assert_eq!(secrets(&user), []);
}

#[tokio::test]
async fn init_advises_deploying_the_project_that_it_provisioned() {
    let user = user_with_application().await;
    user.write_file("shop/app.py", "print()");
    user.write_file("shop/temps.toml", "[project]\nname = 'shop'");
    for (project, advice) in [("blog", "temps deploy shop -p blog\n"), ("shop", "temps deploy shop\n")] {
        let output = user.run(&format!("init shop --provision -p {project}")).await;
        assert!(output.code == 0 && output.stderr.contains(advice), "{output:?}");
    }
}
