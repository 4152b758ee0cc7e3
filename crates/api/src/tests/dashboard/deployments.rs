//! The forms of deployments, and what their pages say.

use temps_core::command::{Action, Command, Observation, Outcome, Rejection};
use temps_core::model::{
    CanaryStep, ClusterState, Deployment, DeploymentId, InstanceId, ObservedState, Phase, ReleaseCounts,
    ReleaseId, Spec, Strategy, Traffic, TrafficStats,
};
use temps_ledger::{Ledger, Proposal};
use temps_wire::client::Api;
use temps_wire::codec;
use temps_wire::proto::{DeployRequest, NewSecret, RestartRequest, SetSecretsRequest};

use super::super::cluster::{Cluster, deploy, deploy_request, digest, put_bundle, send_deploy};
use super::super::logs::start_instance;
use super::Browser;
use super::forms::PageForm;
use crate::backends::FindImageError;

const OVERVIEW: &str = "/projects/shop/production";
const SECOND: DeploymentId = DeploymentId(2);

fn stored(cluster: &Cluster, number: u64) -> Deployment {
    cluster.log.state().deployments[&DeploymentId(number)].clone()
}

async fn succeed(cluster: &Cluster, number: u64) {
    let deployment = DeploymentId(number);
    // A release is a target for rollbacks only while a node stores it.
    let artifact = cluster.log.state().releases[&stored(cluster, number).to].artifact.clone().unwrap();
    cluster.report(1, Observation::Artifact { digest: artifact.digest, stored: true }).await;
    let end = Action::End { deployment, phase: Phase::Succeeded };
    cluster.apply_plan(vec![Action::Begin { deployment }, Action::Watch { deployment }, end]).await;
}

async fn deploy_with(cluster: &Cluster, content: &'static str, change: impl FnOnce(&mut Spec)) -> u64 {
    put_bundle(&cluster.client(), &digest(content), content).await.unwrap();
    let request = deploy_request(content);
    let mut spec: Spec = codec::decode(&request.spec).unwrap();
    change(&mut spec);
    send_deploy(&cluster.client(), DeployRequest { spec: codec::encode(&spec).into(), ..request })
        .await
        .unwrap()
}

/// Returns a cluster whose deployment #2 is a canary that waits at the first of two traffic steps.
async fn cluster_with_canary() -> Cluster {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    start_instance(&cluster, 0, 1).await;
    let ready = Observation::Instance {
        instance: InstanceId(1),
        observed: ObservedState::Ready,
        endpoint: None,
        attempts: 1,
        last_check: None,
        log_tail: Vec::new(),
        exit: None,
    };
    cluster.report(1, ready).await;
    cluster.apply_plan(vec![Action::Admit { instance: InstanceId(1) }]).await;
    succeed(&cluster, 1).await;
    deploy_with(&cluster, "v2", |spec| {
        spec.deploy.strategy = Strategy::Canary;
        spec.deploy.canary = [10, 50].map(|weight| CanaryStep { weight, hold: 60_000 }).into();
    })
    .await;
    let hold = Action::Hold { deployment: SECOND, process: "web".to_owned() };
    cluster.apply_plan(vec![Action::Begin { deployment: SECOND }, hold]).await;
    cluster
}

fn holds(cluster: &Cluster) -> Vec<u64> {
    stored(cluster, 2).progress.values().flat_map(|p| &p.steps).take(2).map(|step| step.hold).collect()
}

#[tokio::test]
async fn buttons_control_the_step_that_their_page_showed() {
    let cluster = cluster_with_canary().await;
    let (browser, page) = (Browser::sign_in(&cluster).await, "/deployments/2");
    browser.submit(page, "PauseDeployment", &[]).await.done("#2 pauses");
    assert_eq!(stored(&cluster, 2).paused_by.as_deref(), Some("anna"));
    browser.submit(page, "ResumeDeployment", &[]).await.done("#2 was resumed");
    let mut old_forms = Vec::new();
    for name in ["SkipWait", "SkipAllWaits", "PauseDeployment", "CancelDeployment"] {
        old_forms.push(browser.fill(page, name, &[]).await);
    }
    browser.submit(page, "SkipWait", &[]).await.done("next step");
    assert_eq!(holds(&cluster), [0, 60_000]);

    let advance = Action::Advance { deployment: SECOND, process: "web".to_owned() };
    for action in [advance, Action::Watch { deployment: SECOND }] {
        cluster.apply_plan(vec![action]).await;
        let before = stored(&cluster, 2);
        for form in &old_forms {
            browser.send(form).await.refused("", "deployment #2 has moved on");
        }
        assert_eq!(stored(&cluster, 2), before);
    }
    assert!(!browser.get(page).await.text.contains("PauseDeployment"), "a watched release cannot be paused");
    browser.submit(page, "KeepRelease", &[]).await.asked("Keep r2 of shop / production?").done("keeps");
    assert!(stored(&cluster, 2).is_promoted);
}

#[tokio::test]
async fn skip_that_loses_a_race_with_the_planner_keeps_nothing() {
    let cluster = cluster_with_canary().await;
    let skip = Command::Promote { deployment: SECOND, all: false, basis: None };
    let command = skip.based_on_record(&cluster.log.state());
    cluster.apply_plan(vec![Action::Watch { deployment: SECOND }]).await;
    let reply = cluster.log.propose(Proposal { key: None, actor: "anna".to_owned(), command }).await.unwrap();
    assert!(matches!(reply.outcome, Outcome::Rejected(Rejection::Stale { .. })), "{reply:?}");
    assert!(!stored(&cluster, 2).is_promoted);
}

#[tokio::test]
async fn cancelled_canary_has_replaced_nothing() {
    let cluster = cluster_with_canary().await;
    let (browser, page) = (Browser::sign_in(&cluster).await, "/deployments/2");
    assert!(browser.submit(page, "SkipAllWaits", &[]).await.done("any step").page.contains("Replaces r1."));
    assert_eq!(holds(&cluster), [0, 0]);
    let question = browser.press(&browser.fill(page, "CancelDeployment", &[]).await).await.text;
    assert!(question.contains("<h1>Cancel deployment #2 of shop / production?</h1>"), "{question}");
    assert!(question.contains("r1 serves all") && question.contains("href=\"/deployments/2\""), "{question}");
    assert_eq!(stored(&cluster, 2).cancelled_by, None);
    browser.send(&PageForm::confirmation(&question)).await.done("#2 was cancelled");
    cluster.apply_plan(vec![Action::End { deployment: SECOND, phase: Phase::Cancelled }]).await;
    let text = browser.get(page).await.text;
    assert!(text.contains("Was meant to replace r1.") && !text.contains("Replaced r1"), "{text}");
}

#[tokio::test]
async fn question_outlasts_time_but_not_a_newer_deployment() {
    let cluster = Cluster::start(1).await;
    for content in ["v1", "v2"] {
        succeed(&cluster, deploy(&cluster.client(), content).await).await;
    }
    let browser = Browser::sign_in(&cluster).await;
    let mut questions = Vec::new();
    for (page, name) in [(OVERVIEW, "Restart"), (OVERVIEW, "RollBack"), ("/deployments/1", "Redeploy")] {
        questions.push(browser.press(&browser.fill(page, name, &[]).await).await.text);
    }
    assert!(questions[1].contains("Roll back shop / production to r1 (deployment #1)?"), "{}", questions[1]);
    assert!(questions[2].contains("Redeploy r1 (deployment #1) of shop / production?"), "{}", questions[2]);
    let mut later = ClusterState::clone(&cluster.log.state());
    later.clock += 600_000;
    let cluster = cluster.serve_state(later).await;
    let browser = Browser { cluster: &cluster, cookie: browser.cookie.clone() };
    let outcome = browser.send(&PageForm::confirmation(&questions.remove(2))).await;
    assert_eq!(outcome.done("#3 was started to repeat deployment #1").path, "/deployments/3");
    for question in &questions {
        let response = browser.press(&PageForm::confirmation(question)).await;
        assert!(response.status == 409 && response.text.contains("Nothing was changed"), "{}", response.text);
    }
    // The API refuses it too, which closes the gap between the last comparison and the command.
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let request = RestartRequest { project, environment, seen: Some(2), ..RestartRequest::default() };
    let error = cluster.client().send(&request, Api::restart).await.unwrap_err();
    assert!(error.to_string().contains("in the meantime"), "{error}");
    assert_eq!(cluster.log.state().deployments.len(), 3);
}

#[tokio::test]
async fn rollback_to_a_copy_names_the_release_that_was_chosen() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    for content in ["v1", "v2"] {
        let set =
            vec![NewSecret { name: "KEY".to_owned(), value: content.repeat(9), ..NewSecret::default() }];
        let (project, environment) = ("shop".to_owned(), "production".to_owned());
        let request = SetSecretsRequest { project, environment, set, ..SetSecretsRequest::default() };
        cluster.client().send(&request, Api::set_secrets).await.unwrap();
        succeed(&cluster, deploy(&cluster.client(), content).await).await;
    }
    let browser = Browser::sign_in(&cluster).await;
    let restore = browser.fill("/deployments/1", "RollBackTo", &[("secrets", "restore")]).await;
    assert!(browser.press(&restore).await.text.contains("restores the earlier value of KEY"));
    browser.submit("/deployments/1", "RollBackTo", &[]).await.asked("to r1 (deployment #1)?").done("#3");
    succeed(&cluster, 3).await;
    for (page, expected) in [
        ("/deployments/3", "r1 (copied as r3) is live"),
        ("/deployments", "Rolled back to r1 (copied as r3)"),
    ] {
        let text = browser.get(page).await.text;
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn page_is_true_to_a_lowered_drain_timeout_that_expires() {
    let cluster = cluster_with_canary().await;
    succeed(&cluster, 2).await;
    let deployment =
        DeploymentId(deploy_with(&cluster, "v3", |spec| spec.deploy.drain_timeout = 3_000).await);
    let instance = InstanceId(1);
    cluster.apply_plan(vec![Action::Begin { deployment }, Action::Drain { instance, reason: None }]).await;
    cluster.report(1, Observation::Draining { instance, in_flight: 1 }).await;
    cluster.apply_plan(vec![Action::Stop { instance, reason: None }]).await;
    cluster.report(1, Observation::DrainTimedOut { instance, in_flight: 1 }).await;
    succeed(&cluster, 3).await;
    let text = Browser::sign_in(&cluster).await.get("/deployments/3").await.text;
    for expected in [
        "the old instances of web still get up to 30s; 3s applies",
        "ended by the drain timeout",
        "expired with 1 connection still open",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(!text.contains("last in-flight request completed"), "{text}");
}

#[tokio::test]
async fn rows_of_the_receipt_add_up_to_their_own_total() {
    let cluster = cluster_with_canary().await;
    let environment = stored(&cluster, 2).environment;
    for (requests, handled) in [(0, [0, 0]), (41, [20, 23])] {
        let counts = |index: usize| ReleaseCounts { requests: handled[index], ..ReleaseCounts::default() };
        let stats = TrafficStats {
            traffic: Traffic { requests, ..Traffic::default() },
            releases: [(ReleaseId(1), counts(0)), (ReleaseId(2), counts(1))].into(),
        };
        cluster.report(1, Observation::Traffic { environment, stats }).await;
    }
    let text = Browser::sign_in(&cluster).await.get("/deployments/2").await.text;
    for expected in ["visitors</dt><dd>41<", "by instances</dt><dd>43<", "is handled twice"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[tokio::test]
async fn new_project_and_unknown_filters_have_empty_pages() {
    let cluster = Cluster::start(1).await;
    cluster.create_project("shop").await;
    let browser = Browser::sign_in(&cluster).await;
    for (path, expected) in [
        ("/projects/shop/production/deployments", "temps deploy shop -e production"),
        ("/projects/shop/production/logs", "No log lines"),
        ("/deployments", "<option>shop</option>"),
        ("/deployments?project=sho", "No matching deployments"),
        ("/deployments?project=Shop", "No matching deployments"),
        ("/deployments?project=shop&environment=staging", "<option selected>staging</option>"),
    ] {
        let page = browser.get(path).await;
        assert!(page.status == 200 && page.text.contains(expected), "{path}: {}", page.text);
    }
}

#[tokio::test]
async fn image_goes_to_a_chosen_or_a_new_application() {
    let cluster = Cluster::start(1).await.with_containers().await;
    let (browser, engine) = (Browser::sign_in(&cluster).await, &cluster.nodes[0].engine);
    let submit = async |values: &[(&str, &str)]| browser.submit("/deploy", "DeployImage", values).await;
    let (image, shop) = (("image", "app:1"), ("project", "shop"));
    submit(&[]).await.refused("image", "required");
    submit(&[image]).await.refused("project", "Enter a name");
    engine.set_error(FindImageError::NotFound("no such image".to_owned()));
    submit(&[image, shop]).await.refused("image", "no node can provide");
    engine.set_image(&format!("sha256:{}", digest("1")), "");
    submit(&[image, ("project", "My Shop")]).await.refused("project", "My Shop");
    submit(&[image, shop, ("port", "0")]).await.refused("port", "port");
    submit(&[image, shop]).await.asked("Deploy app:1 to shop / production?").done("#1 was started");

    let chosen = ("target", "shop/production");
    submit(&[image, shop]).await.refused("project", "exists already");
    submit(&[image, shop, chosen]).await.refused("project", "Leave this empty");
    submit(&[image, ("project", "shpo")]).await.refused("project", "did you mean");
    submit(&[image, shop, ("environment", "producton")]).await.refused("environment", "did you mean");
    engine.set_image(&format!("sha256:{}", digest("2")), "the registry did not respond");
    submit(&[image, chosen]).await.asked("may be outdated").done("#2 was started");
}
