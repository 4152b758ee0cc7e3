//! Tests for environment settings and redeployment.

use super::{Cluster, deploy, rollback, spec};
use crate::command::{Action, Command, Observation, Outcome, Resource, SettingsChange};
use crate::model::{
    Artifact, ArtifactKind, CanaryStep, ClusterState, DeploymentId, DeploymentKind, EnvironmentId, EventKind,
    NodeFacts, NodeId, Phase, Redacted, Release, ReleaseId, RuntimeKind, Setting, Settings, Source, Spec,
    Strategy, Value, Variables,
};
use crate::rollout::dry_run::simulate;

/// Builds a command that sets `pairs`, such as `health.path=/up`, and unsets the keys in `unset`.
pub(super) fn set_settings(pairs: &[&str], unset: &[&str]) -> Command {
    let parse_pair = |pair: &&str| {
        let (key, text) = pair.split_once('=').unwrap();
        let setting = Setting::from_key(key).unwrap();
        (setting, setting.parse(text).unwrap())
    };
    Command::SetSettings(SettingsChange {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: Settings(pairs.iter().map(parse_pair).collect()),
        unset: unset.iter().map(|key| Setting::from_key(key).unwrap()).collect(),
    })
}

fn set_raw(setting: Setting, value: Value) -> Command {
    Command::SetSettings(SettingsChange {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: Settings([(setting, value)].into()),
        unset: [].into(),
    })
}

fn redeploy(deployment: DeploymentId) -> Command {
    Command::Redeploy { deployment, no_rollback: false, basis: None }
}

fn health_spec(path: &str) -> Spec {
    let mut spec = spec();
    spec.health.path = path.to_owned();
    spec
}

fn canary_spec() -> Spec {
    let mut spec = spec();
    spec.deploy.strategy = Strategy::Canary;
    spec.deploy.canary = vec![CanaryStep { weight: 5, hold: 1_000 }];
    spec
}

impl Cluster {
    fn deployed_release(&self, deployment: DeploymentId) -> &Release {
        &self.state.releases[&self.state.deployments[&deployment].to]
    }

    fn health_path(&self, deployment: DeploymentId) -> &str {
        &self.deployed_release(deployment).spec.health.path
    }

    fn is_no_change(&mut self, command: Command) -> bool {
        matches!(self.write(command).outcome, Outcome::NoChange(_))
    }
}

#[test]
fn cluster_setting_overrides_file_until_unset() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', health_spec("/file")));
    cluster.write_ok(set_settings(&["health.path=/api/health", "deploy.drain_timeout=10m"], &[]));
    assert_eq!(cluster.health_path(first), "/file", "the running release is unchanged");
    let event = cluster.state.events.values().rev().find_map(|e| match &e.kind {
        EventKind::SettingsChanged(change) => Some((e.environment, e.deployment, change.describe())),
        _ => None,
    });
    let line = "Settings for the next deployment changed by ann: health.path = /api/health, deploy.drain_timeout = 10m";
    let environment = cluster.state.environment("shop", "production").unwrap().id;
    assert_eq!(event, Some((Some(environment), None, line.to_owned())));

    let second_id = cluster.succeed(deploy('b', health_spec("/file")));
    let release = cluster.deployed_release(second_id);
    assert_eq!(
        (release.spec.health.path.as_str(), release.spec.deploy.drain_timeout),
        ("/api/health", 600_000)
    );
    assert_eq!(release.file_spec(), health_spec("/file"));
    assert!(cluster.is_no_change(deploy('b', health_spec("/file"))), "the release is already running");

    cluster.write_ok(set_settings(&[], &["health.path"]));
    let third_id = cluster.succeed(redeploy(second_id));
    let release = cluster.deployed_release(third_id);
    assert_eq!((release.spec.health.path.as_str(), release.spec.deploy.drain_timeout), ("/file", 600_000));
    let overrides: Vec<_> =
        release.overrides().into_iter().map(|i| (i.setting, i.value, i.file_value)).collect();
    assert_eq!(overrides, [(Setting::DrainTimeout, "10m".to_owned(), Some("30s".to_owned()))]);

    // A rollback restores the release with its original settings, ignoring the current ones.
    cluster.write_ok(set_settings(&["health.path=/other"], &[]));
    let rollback_id = cluster.succeed(rollback(Some(second_id.0)));
    assert_eq!(cluster.health_path(rollback_id), "/api/health");
}

#[test]
fn setting_the_same_value_twice_is_a_no_op() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    let count_events = |cluster: &Cluster| {
        cluster.state.events.values().filter(|e| matches!(e.kind, EventKind::SettingsChanged(_))).count()
    };
    assert!(cluster.is_no_change(set_settings(&[], &["health.path"])));
    assert!(cluster.state.environments.is_empty(), "a no-op creates no environment");
    cluster.write_ok(set_settings(&["health.path=/up"], &[]));
    assert!(cluster.is_no_change(set_settings(&["health.path=/up"], &["deploy.deadline"])));
    assert_eq!(count_events(&cluster), 1);
    // Settings may be set before the first deployment.
    let first = cluster.succeed(deploy('a', spec()));
    assert_eq!(cluster.health_path(first), "/up");
    let redeploy_id = cluster.succeed(redeploy(first));
    assert_ne!(
        cluster.deployed_release(redeploy_id).id,
        cluster.deployed_release(first).id,
        "a redeploy runs even if nothing changed"
    );
}

/// If a cluster override is copied into `temps.toml` and then unset, the setting keeps its value.
#[test]
fn no_op_deploy_still_records_file_value() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(set_settings(&["health.path=/up"], &[]));
    let first = cluster.succeed(deploy('a', health_spec("/")));
    assert!(cluster.is_no_change(deploy('a', health_spec("/up"))));
    cluster.write_ok(set_settings(&[], &["health.path"]));
    assert!(cluster.is_no_change(deploy('a', health_spec("/up"))));
    let second_id = cluster.succeed(redeploy(first));
    assert_eq!(cluster.health_path(second_id), "/up");
}

#[test]
fn rejects_invalid_settings_immediately() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    let error = cluster.write_err(set_settings(&["deploy.strategy=canary"], &[]));
    assert!(error.contains("defines no canary steps"), "{error}");
    cluster.succeed(deploy('a', spec()));
    for (command, expected) in [
        (set_settings(&[], &[]), "specify at least one setting"),
        (set_settings(&["health.path=/up"], &["health.path"]), "health.path cannot be both set and unset"),
        (set_raw(Setting::HealthInterval, Value::Number(0)), "longer than 0"),
        (set_raw(Setting::HealthyThreshold, Value::Number(0)), "at least 1"),
        (set_raw(Setting::ErrorRateFactor, Value::Number(1)), "at least 2"),
        (set_raw(Setting::Keep, Value::Number(0)), "at least 1"),
        (set_settings(&["deploy.max_surge=0"], &[]), "cannot both be 0"),
        (set_settings(&["health.start_period=10m"], &[]), "deploy.deadline (10m) is shorter"),
        (set_settings(&["deploy.strategy=canary"], &[]), "defines no canary steps"),
        (set_raw(Setting::HealthPath, Value::Number(1)), "must start with `/`"),
        (set_raw(Setting::HealthPath, Value::Text("/a\x1b[2J".to_owned())), "printable"),
        (set_raw(Setting::HealthInterval, Value::Number(u64::MAX)), "too long"),
        (set_raw(Setting::MaxSurge, Value::Number(u64::MAX)), "whole number"),
        (set_raw(Setting::Expect, Value::Text("200".to_owned())), "invalid value for"),
        (set_raw(Setting::HealthHost, Value::Text("A.example".to_owned())), "invalid value for"),
    ] {
        let error = cluster.write_err(command);
        assert!(error.contains(expected), "{error:?} should say {expected:?}");
    }
    // Settings that are only valid together must be set and unset together.
    cluster.write_ok(set_settings(&["health.start_period=10m", "deploy.deadline=30m"], &[]));
    let error = cluster.write_err(set_settings(&[], &["deploy.deadline"]));
    assert!(error.contains("deploy.deadline (10m) is shorter"), "{error}");
    cluster.write_ok(set_settings(&[], &["deploy.deadline", "health.start_period"]));
    assert_eq!(cluster.state.environment("shop", "production").unwrap().settings, Settings::default());
}

#[test]
fn conflict_between_file_and_settings_names_both() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(set_settings(&["health.start_period=9m"], &[]));
    let mut short_spec = spec();
    short_spec.deploy.deadline = 60_000;
    let error = cluster.write_err(deploy('b', short_spec));
    for part in ["deploy.deadline (1m) is shorter", "health.start_period = 9m", "--unset KEY"] {
        assert!(error.contains(part), "{error}");
    }
    // Overriding the strategy drops the canary steps; removing the override restores them.
    cluster.write_ok(set_settings(&["deploy.strategy=rolling"], &["health.start_period"]));
    let rolling_id = cluster.succeed(deploy('b', canary_spec()));
    assert_eq!(cluster.deployed_release(rolling_id).spec.deploy.canary, []);
    cluster.write_ok(set_settings(&["deploy.strategy=canary"], &[]));
    let error = cluster.write_err(deploy('a', spec()));
    assert!(
        error.contains("defines no canary steps") && error.contains("deploy.strategy = canary"),
        "{error}"
    );
    cluster.write_ok(set_settings(&[], &["deploy.strategy"]));
    let canary_id = cluster.succeed(redeploy(rolling_id));
    assert_eq!(*cluster.deployed_release(canary_id).spec, canary_spec());
}

#[test]
fn redeploy_uses_same_source_with_current_variables() {
    let mut cluster = Cluster::new();
    let mut file_spec = spec();
    file_spec.variables = [("MODE".to_owned(), Redacted("file".to_owned()))].into();
    let first = cluster.succeed(deploy('a', file_spec));
    cluster.succeed(deploy('b', spec()));
    let variables = Variables::from([("COLOUR".to_owned(), Redacted("blue".to_owned()))]);
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write_ok(Command::SetVariables { project, environment, set: variables, remove: vec![] });
    let Resource::Deployment(third) = cluster.write_ok(redeploy(first)) else { panic!("no deployment") };
    let release = cluster.deployed_release(third);
    assert!(release.source.is_same(&cluster.deployed_release(first).source));
    let names: Vec<_> = release.variables.keys().cloned().collect();
    assert_eq!(names, ["COLOUR", "MODE"]);
    assert_eq!(cluster.state.deployments[&third].kind, DeploymentKind::Deploy);
    let variables = Variables::from([("COLOUR".to_owned(), Redacted("red".to_owned()))]);
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write_ok(Command::SetVariables { project, environment, set: variables, remove: vec![] });
    // A redeploy is queued like any other deployment.
    let Resource::Deployment(fourth) = cluster.write_ok(redeploy(first)) else { panic!("no deployment") };
    assert_eq!(cluster.state.deployments[&third].phase, Phase::Superseded);
    assert_eq!(cluster.state.deployments[&fourth].phase, Phase::Queued);
    assert_eq!(cluster.write_err(redeploy(DeploymentId(99))), "there is no deployment #99");
}

#[test]
fn identical_redeploys_do_not_change_rollback_targets() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    let mut newest_id = cluster.succeed(deploy('b', spec()));
    for _ in 0..10 {
        newest_id = cluster.succeed(redeploy(newest_id));
    }
    let retained_ids = cluster.state.retained_releases();
    assert!(retained_ids.contains(&cluster.state.deployments[&first].to), "{retained_ids:?}");
    assert_eq!(retained_ids.len(), 2, "{retained_ids:?}");
    let Resource::Deployment(rollback_id) = cluster.write_ok(rollback(None)) else { panic!("no deployment") };
    assert_eq!(cluster.state.deployments[&rollback_id].kind, DeploymentKind::Rollback { target: first });
}

#[test]
fn redeploy_with_changed_settings_can_be_rolled_back() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    cluster.write_ok(set_settings(&["health.path=/up"], &[]));
    cluster.succeed(redeploy(first));
    let Resource::Deployment(rollback_id) = cluster.write_ok(rollback(None)) else { panic!("no deployment") };
    assert_eq!(cluster.state.deployments[&rollback_id].kind, DeploymentKind::Rollback { target: first });
}

#[test]
fn rejects_redeploy_when_artifact_is_missing() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec()));
    cluster.observe(3, Observation::Artifact { digest: "a".repeat(64), stored: false });
    let error = cluster.write_err(redeploy(first));
    assert!(
        error.contains("the artifact of deployment #1 is no longer stored on any live node")
            && error.contains("temps deploy"),
        "{error}"
    );
}

#[test]
fn stored_image_is_not_rebuilt() {
    let mut cluster = Cluster::new();
    let runtime = Some(RuntimeKind::Docker);
    cluster.observe(29, Observation::Facts(NodeFacts { runtime, ..NodeFacts::default() }));
    let context = Artifact::bundle("a".repeat(64), 10);
    let source = Source::Build {
        context,
        dockerfile: "Dockerfile".to_owned(),
        timeout: 60_000,
        options: Default::default(),
    };
    let Command::Deploy { project, environment, spec, .. } = deploy('a', spec()) else { panic!() };
    let Resource::Deployment(first) = cluster.write_ok(Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }) else {
        panic!("no deployment")
    };
    cluster.apply_action(Action::Begin { deployment: first });
    cluster.apply_action(Action::Build { deployment: first, node: NodeId(1) });
    let kind =
        ArtifactKind::Image { id: format!("sha256:{}", "c".repeat(64)), total_bytes: 10, architecture: None };
    let image = Artifact { digest: "c".repeat(64), bytes: 1, kind };
    cluster.observe(30, Observation::Built { deployment: first, image: image.clone() });
    cluster.observe(31, Observation::Artifact { digest: image.digest.clone(), stored: true });
    cluster.apply_action(Action::End { deployment: first, phase: Phase::Succeeded });

    let second_id = cluster.succeed(redeploy(first));
    assert_eq!(cluster.deployed_release(second_id).artifact.as_ref(), Some(&image));
    // Once no node stores the image, it is rebuilt from the stored source.
    cluster.observe(32, Observation::Artifact { digest: image.digest.clone(), stored: false });
    let Resource::Deployment(third) = cluster.write_ok(redeploy(first)) else { panic!("no deployment") };
    cluster.apply_action(Action::Begin { deployment: third });
    assert_eq!(cluster.deployed_release(third).artifact, None);
    assert_eq!(cluster.state.deployments[&third].phase, Phase::Building);
}

#[test]
fn dry_run_lists_setting_overrides() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(set_settings(&["health.path=/up"], &[]));
    let source = Source::Bundle { bundle: Artifact::bundle("b".repeat(64), 1) };
    let result =
        simulate(&cluster.state, 0, "ann", crate::command::Command::deploy_shop(&source, &spec())).unwrap();
    let overrides: Vec<_> =
        result.overrides.into_iter().map(|i| (i.setting, i.value, i.file_value)).collect();
    assert_eq!(overrides, [(Setting::HealthPath, "/up".to_owned(), Some("/".to_owned()))]);
}

/// Settings survive a serialization round trip in log entries and snapshots.
#[test]
fn settings_round_trip() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    let command = set_settings(
        &["health.path=/up", "health.host=a.example", "deploy.strategy=recreate", "rollback.warm=true"],
        &["rollback.keep"],
    );
    let bytes = rmp_serde::to_vec_named(&command).unwrap();
    assert_eq!(rmp_serde::from_slice::<Command>(&bytes).unwrap(), command);
    cluster.write_ok(command);
    cluster.succeed(deploy('a', canary_spec()));
    let bytes = rmp_serde::to_vec_named(&cluster.state).unwrap();
    assert_eq!(rmp_serde::from_slice::<ClusterState>(&bytes).unwrap(), cluster.state);
}

/// A release written before cluster settings existed decodes with no overrides.
#[test]
fn legacy_release_has_no_overrides() {
    #[derive(serde::Serialize)]
    struct LegacyRelease<'a> {
        id: ReleaseId,
        environment: EnvironmentId,
        source: &'a Source,
        artifact: &'a Option<Artifact>,
        spec: &'a Spec,
        variables: &'a Variables,
        created_at: u64,
    }
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', health_spec("/file")));
    let release = cluster.deployed_release(first);
    let Release { id, environment, source, artifact, spec, variables, created_at, .. } = release;
    let (id, environment, created_at) = (*id, *environment, *created_at);
    let legacy_release = LegacyRelease { id, environment, source, artifact, spec, variables, created_at };
    let decoded: Release = rmp_serde::from_slice(&rmp_serde::to_vec_named(&legacy_release).unwrap()).unwrap();
    let expected = Release { verdict: Default::default(), ..release.clone() };
    assert_eq!((decoded.file_spec(), decoded), (health_spec("/file"), expected));
}
