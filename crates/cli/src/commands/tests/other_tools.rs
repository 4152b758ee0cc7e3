//! Tests for command names borrowed from other tools, and for failover when the node used at login is down.

use temps_wire::proto::Node;

use super::{TestUser, detail, fake_cluster, success_events};

#[tokio::test]
async fn accepts_project_as_positional_argument() {
    let user = TestUser::new().await;
    user.cluster().events = success_events();
    user.cluster().deployment_detail = detail("succeeded");
    for line in [
        "logs my-app",
        "status my-app",
        "ps my-app",
        "ps",
        "metrics my-app",
        "deployments list my-app",
        "env list my-app",
    ] {
        let output = user.run(line).await;
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    for line in
        ["rollback my-app -y", "deployments rollback my-app -y", "rollback -p my-app -e production -y"]
    {
        assert_eq!(user.run(line).await.code, 0, "{line}");
        assert_eq!(user.cluster().rollbacks.pop().unwrap().project, "my-app", "{line}");
    }
    let output = user.run("rollback").await;
    assert_eq!(output.code, 2);
    assert!(output.stderr.contains("pass -p NAME"), "{output:?}");
}

#[tokio::test]
async fn suggests_equivalent_for_commands_from_other_tools() {
    let user = TestUser::new().await;
    for (line, command) in [
        ("up my-app", "temps deploy my-app"),
        ("push", "temps deploy NAME"),
        ("apps", "temps projects list"),
        ("releases -p my-app", "temps deployments list my-app"),
        ("destroy my-app", "temps projects rm my-app"),
        ("vars set KEY=canary --app my-app", "temps env set KEY=VALUE -p my-app"),
        ("open my-app", "temps status my-app"),
        ("ssh my-app", "temps run -p my-app -- sh"),
    ] {
        let output = user.run(line).await;
        assert_eq!(output.code, 2, "{line}: {output:?}");
        assert!(
            output.stderr.ends_with(&format!("  {command}\n")) && !output.stderr.contains("canary"),
            "{line}: {output:?}"
        );
    }
    assert!(user.cluster().mutating_calls.is_empty());
}

#[tokio::test]
async fn fails_over_to_cached_nodes_when_login_node_is_down() {
    let mut user = TestUser::with_cluster(fake_cluster::start(2).await);
    user.logged_in = false;
    let endpoints = user.cluster_handle.endpoints.clone();
    let to_node = |control: &String| Node { control: control.clone(), ..Node::default() };
    user.cluster().nodes = endpoints.iter().map(to_node).collect();
    user.stdin.clone_from(&user.cluster_handle.token);
    let output = user.run(&format!("login {} --token-stdin", endpoints[0])).await;
    assert_eq!(output.code, 0, "{output:?}");

    // Simulate a dead node by replacing its endpoint with a closed port.
    let closed_socket = super::closed_port();
    let closed_addr = closed_socket.local_addr().unwrap().to_string();
    let config_path = user.dir().join("config/config.toml");
    let text = std::fs::read_to_string(&config_path).unwrap();
    std::fs::write(&config_path, text.replace(&endpoints[0], &closed_addr)).unwrap();
    let cache_path = user.dir().join("config/nodes.toml");
    let text = std::fs::read_to_string(&cache_path).unwrap();
    std::fs::write(&cache_path, text.replace(&endpoints[0], &closed_addr)).unwrap();
    let output = user.run("whoami").await;
    assert_eq!(output.code, 0, "{output:?}");

    // A stale or missing node cache is refreshed by the next command.
    std::fs::remove_file(&cache_path).unwrap();
    std::fs::write(
        &config_path,
        std::fs::read_to_string(&config_path).unwrap().replace(&closed_addr, &endpoints[1]),
    )
    .unwrap();
    assert_eq!(user.run("status").await.code, 0);
    assert!(std::fs::read_to_string(&cache_path).unwrap().contains(&endpoints[0]));
    // Commands that work offline do not contact the cluster to refresh the cache.
    std::fs::remove_file(&cache_path).unwrap();
    assert_eq!(user.run("config show").await.code, 0);
    assert!(!cache_path.exists());
}
