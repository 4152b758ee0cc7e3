use temps_core::model::ClusterState;
use temps_core::version::FORMAT_0_17;
use temps_ledger::Ledger;

use super::super::cluster::Cluster;
use super::Browser;
use super::forms::PageForm;
use super::text::assert_contains;

/// The rule also holds in an upgraded cluster that has not switched its log format, and does not switch it.
#[tokio::test]
async fn forms_create_a_name_only_on_purpose() {
    let current = Cluster::start(1).await;
    let mut state = ClusterState::clone(&current.log.state());
    state.version = FORMAT_0_17;
    for cluster in [current.serve_state(state).await, current] {
        let (user, format) = (Browser::sign_in(&cluster).await, cluster.log.state().version);
        user.submit("/deploy", "CreateProject", &[("project", "shop")]).await.done("was created");
        let mut form = user.fill("/domains", "AddDomain", &[("name", "www.example.com")]).await;
        form.fields.insert(0, ("target".to_owned(), "shop/producton".to_owned()));
        assert_eq!(user.send(&form).await.refused("", "did you mean").status, 404);
        assert_eq!(cluster.log.state().environments.len(), 0);

        user.submit("/deploy", "CreateProject", &[("project", "shop"), ("environment", "producton")])
            .await
            .done("was created");
        user.submit("/domains", "AddDomain", &[("name", "www.example.com")]).await.done("producton");
        assert_eq!(cluster.log.state().version, format);
    }
}

#[tokio::test]
async fn a_mistyped_environment_has_no_pages() {
    let cluster = Cluster::start(1).await;
    let user = Browser::sign_in(&cluster).await;
    for environment in ["staging", "demo"] {
        user.submit("/deploy", "CreateProject", &[("project", "shop"), ("environment", environment)])
            .await
            .done("was created");
    }
    assert_contains(&user.get("/").await.text, &["2 environments have no release yet"]);
    assert_contains(&user.get("/projects/shop/staging").await.text, &["temps deploy shop -e staging"]);
    for tab in ["", "/deployments", "/logs", "/jobs", "/volumes", "/variables", "/domains", "/settings"] {
        assert_eq!(user.get(&format!("/projects/shop/stagin{tab}")).await.status, 404, "{tab}");
    }
}

#[tokio::test]
async fn a_removal_does_not_take_a_later_environment_of_the_same_name() {
    let cluster = Cluster::start(1).await;
    let mut user = Browser::sign_in(&cluster).await;
    user.submit("/deploy", "CreateProject", &[("project", "shop"), ("environment", "demo")])
        .await
        .done("created");
    let removal = user.fill("/projects/shop/demo/settings", "RemoveEnvironment", &[]).await;
    let yes = PageForm::confirmation(&user.press(&removal).await.text);

    // The environment is replaced while the question is open.
    let mut state = ClusterState::clone(&cluster.log.state());
    let mut environment = state.environment("shop", "demo").unwrap().clone();
    state.environments.remove(&environment.id);
    environment.id.0 += 1;
    state.environments.insert(environment.id, environment);
    let later = cluster.serve_state(state).await;
    user.cluster = &later;
    let again = user.press(&yes).await;
    assert!(again.status == 409 && again.text.contains("Permanently remove shop / demo?"), "{}", again.text);
}
