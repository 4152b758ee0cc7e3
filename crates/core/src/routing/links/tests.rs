use std::collections::BTreeMap;
use std::sync::Arc;

use super::{active_names, check, check_extra_ports, names, resolve, services};
use crate::model::{
    Artifact, ClusterState, Deployment, DeploymentId, DeploymentKind, Endpoint, Environment, EnvironmentId,
    Instance, InstanceId, NetworkRules, NodeId, ObservedState, OverriddenValues, Phase, ProcessSpec, Project,
    ProjectId, Release, ReleaseId, Source, Spec, Variables, Verdict,
};
use crate::routing::table::{InternalHostname, internal_host};
use crate::routing::table_builder::{TableBuilder, routes};

/// Inserts a project, its `production` environment and a running release, all with the id `n`.
fn deploy(state: &mut ClusterState, n: u64, name: &str, spec: Spec) {
    let project = Project {
        id: ProjectId(n),
        name: name.to_owned(),
        created_at: 0,
        preview_password_epoch: 0,
        pushed_refs: Default::default(),
        legacy_defaults: None,
        created_in_format: None,
    };
    state.projects.insert(project.id, project);
    let environment = Environment {
        jobs: [].into(),
        id: EnvironmentId(n),
        project: ProjectId(n),
        name: "production".to_owned(),
        label: None,
        former_hosts: Vec::new(),
        status: Default::default(),
        current: Some(ReleaseId(n)),
        variables: Variables::new(),
        secrets: BTreeMap::new(),
        settings: Default::default(),
        scale: BTreeMap::new(),
        crashes: 0,
        backoff_until: 0,
        failures: Vec::new(),
        probation: None,
        excuse: None,
        failing_edges: Default::default(),
        volume_node: None,
        schema: None,
        maintenance: None,
        preview: None,
        archives: BTreeMap::new(),
        volumes_lost: None,
        has_keys_of: None,
        legacy_defaults: None,
        created_in_format: None,
    };
    state.environments.insert(environment.id, environment);
    let release = Release {
        id: ReleaseId(n),
        environment: EnvironmentId(n),
        source: Source::Image { reference: name.to_owned(), id: String::new(), node: NodeId(1) },
        artifact: None,
        spec: spec.into(),
        overridden: OverriddenValues::default(),
        variables: Variables::new(),
        files: Variables::new(),
        created_at: 0,
        verdict: Verdict::Unproven,
        copy_of: None,
        address_digest: None,
    };
    state.releases.insert(release.id, release);
}

fn process(http: bool, port: Option<u16>) -> ProcessSpec {
    ProcessSpec { http, port, instances: 1, ..ProcessSpec::default() }
}

fn spec(processes: &[(&str, ProcessSpec)], links: &[(&str, &str)], allow: &[&str]) -> Spec {
    Spec {
        processes: processes.iter().map(|(name, p)| ((*name).to_owned(), p.clone())).collect(),
        network: NetworkRules {
            links: links.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect(),
            allow: allow.iter().map(|name| (*name).to_owned()).collect(),
        },
        ..Spec::default()
    }
}

/// Returns a state in which project `shop` links to a database with one instance on each of two nodes.
fn shop_with_db(allow: &[&str]) -> ClusterState {
    let mut state = ClusterState::default();
    let shop_processes = [("web", process(true, Some(3000))), ("mails", process(false, None))];
    deploy(&mut state, 1, "shop", spec(&shop_processes, &[("db", "shop-db")], &[]));
    deploy(&mut state, 2, "shop-db", spec(&[("web", process(false, None))], &[], allow));
    for node in [1, 2] {
        let id = InstanceId(node);
        let mut instance = Instance::new(id, EnvironmentId(2), ReleaseId(2), "web", NodeId(node));
        let address = format!("172.18.0.{node}:5432");
        instance.endpoint = Some(Endpoint { address, incarnation: "1".to_owned() });
        instance.observed = ObservedState::Ready;
        state.instances.insert(id, instance);
    }
    state
}

fn all_names(state: &ClusterState) -> Vec<InternalHostname> {
    state.environments.values().flat_map(|environment| active_names(state, environment)).collect()
}

#[test]
fn allowed_link_resolves_to_listening_ports() {
    let state = shop_with_db(&["shop"]);
    let entries = all_names(&state);
    let actual: Vec<_> =
        entries.iter().map(|n| (n.name.as_str(), n.target.0, n.process.as_deref())).collect();
    assert_eq!(actual, [("db", 2, Some("web")), ("web", 1, None)]);
    assert_eq!(entries[0].ports.iter().copied().collect::<Vec<_>>(), [5432]);
    assert_eq!(entries[1].ports.iter().copied().collect::<Vec<_>>(), [80, 3000]);
    let service = &services(&state, NodeId(1), EnvironmentId(2))[0];
    assert_eq!(
        (service.local_targets.len(), service.nodes.iter().map(|n| n.0).collect::<Vec<_>>()),
        (1, vec![2])
    );
}

#[test]
fn rejects_invalid_extra_ports() {
    for (http, port, extra_port, is_valid) in [
        (true, None, 9000, true),
        (false, Some(5672), 80, true),
        (true, None, 80, false),
        (true, None, 0, false),
        (false, Some(5672), 5672, false),
        (false, None, 9000, false),
    ] {
        let process = ProcessSpec { extra_ports: [extra_port].into(), ..process(http, port) };
        assert_eq!(check_extra_ports(&process).is_ok(), is_valid, "{process:?}");
    }
}

#[test]
fn disallowed_link_fails_with_explanation() {
    let state = shop_with_db(&["other"]);
    assert_eq!(all_names(&state).iter().map(|n| n.name.as_str()).collect::<Vec<_>>(), ["web"]);
    let (shop, spec) = (&state.environments[&EnvironmentId(1)], &state.releases[&ReleaseId(1)].spec);
    // The container still gets the host name, because the link may be allowed later.
    assert!(names(spec).contains("db"));
    assert!(resolve(&state, shop, spec, "db").unwrap_err().contains("allow = [\"shop\"]"));
    let mut staging = shop.clone();
    staging.name = "staging".to_owned();
    assert!(
        resolve(&state, &staging, spec, "db")
            .unwrap_err()
            .contains("not deployed in the environment staging")
    );
}

#[test]
fn rejects_invalid_links() {
    let check_link =
        |name: &str, project: &str| check(&spec(&[("web", process(true, None))], &[(name, project)], &[]));
    for valid_name in ["db", "my_db", "cache.internal"] {
        assert_eq!(check_link(valid_name, "shop-db"), Ok(()), "{valid_name}");
    }
    for invalid_name in ["", "DB", "db:5432", "-db", "a b", "web", &"a".repeat(64)] {
        assert!(check_link(invalid_name, "shop-db").is_err(), "{invalid_name}");
    }
    assert!(check_link("db", "Shop DB").is_err());
}

#[test]
fn table_follows_changes_in_linked_environment() {
    let mut state = shop_with_db(&["shop"]);
    let mut table_builder = TableBuilder::new(NodeId(1));
    let db_ports = |tables: &mut TableBuilder, state: &ClusterState| {
        let table = tables.build(state);
        assert_eq!(table, routes(state, NodeId(1)));
        let names = table.names.iter().filter(|name| name.name == "db");
        names.flat_map(|name| name.ports.clone()).collect::<Vec<_>>()
    };
    assert_eq!(db_ports(&mut table_builder, &state), [5432]);
    state.instances.update_where(
        |i| i.environment == EnvironmentId(2),
        |i| {
            i.endpoint = Some(Endpoint { address: "172.18.0.1:6000".to_owned(), incarnation: "2".to_owned() })
        },
    );
    assert_eq!(db_ports(&mut table_builder, &state), [6000]);
    let spec = &mut state.releases.get_mut(&ReleaseId(2)).unwrap().spec;
    Arc::make_mut(spec).network.allow.clear();
    assert!(db_ports(&mut table_builder, &state).is_empty());
    state.domain = "example.com".to_owned();
    db_ports(&mut table_builder, &state);
    state.environments.remove(&EnvironmentId(1));
    db_ports(&mut table_builder, &state);
}

#[test]
fn internal_route_exists_only_while_linked() {
    let (mut state, mut tables) = (ClusterState::default(), TableBuilder::new(NodeId(1)));
    let mut has_route = |state: &ClusterState| {
        let table = tables.build(state);
        assert_eq!(table, routes(state, NodeId(1)));
        table.routes.iter().any(|route| route.hosts == [internal_host(EnvironmentId(2))])
    };
    let web = [("web", process(true, None))];
    let (api, client) = (spec(&web, &[], &["shop", "blog"]), spec(&web, &[("api", "api")], &[]));
    deploy(&mut state, 1, "shop", client.clone());
    assert!(!has_route(&state));
    for name in ["api", "renamed", "api"] {
        deploy(&mut state, 2, name, api.clone());
        assert_eq!(has_route(&state), name == "api");
    }
    deploy(&mut state, 3, "blog", client.clone());
    assert!(has_route(&state));
    state.environments.remove(&EnvironmentId(1));
    assert!(has_route(&state));
    deploy(&mut state, 3, "blog", spec(&web, &[], &[]));
    assert!(!has_route(&state));
    deploy(&mut state, 3, "blog", client);
    assert!(has_route(&state));
    state.environments.remove(&EnvironmentId(2));
    assert!(!has_route(&state));
}

#[test]
fn change_updates_only_its_environment_and_those_linking_to_it() {
    let (mut state, mut tables) = (shop_with_db(&["shop"]), TableBuilder::new(NodeId(1)));
    deploy(&mut state, 3, "blog", spec(&[("web", process(true, None))], &[("db", "blog-db")], &[]));
    tables.build(&state);
    state.instances.remove(&InstanceId(1));
    tables.build(&state);
    assert_eq!(*tables.rebuilt_environments(), [1, 2].map(EnvironmentId).into());
}

#[test]
fn failed_release_gets_only_the_names_that_the_live_one_lacks() {
    let mut state = shop_with_db(&[]);
    deploy(&mut state, 3, "other", spec(&[("web", process(true, None))], &[], &["shop"]));
    let failed_spec = spec(&[("web", process(true, None))], &[("db", "other"), ("api", "other")], &[]);
    let (id, artifact) = (ReleaseId(9), Some(Artifact::default()));
    let release = Release { id, artifact, spec: failed_spec.into(), ..state.releases[&ReleaseId(1)].clone() };
    state.releases.insert(id, release);
    let mut deployment = Deployment::new(DeploymentId(1), EnvironmentId(1), DeploymentKind::Deploy, id);
    (deployment.phase, deployment.started_at) = (Phase::RolledBack, Some(0));
    state.deployments.insert(deployment.id, deployment);
    let names: Vec<_> = all_names(&state).into_iter().map(|entry| (entry.name, entry.target.0)).collect();
    assert_eq!(names, [("api".to_owned(), 3), ("web".to_owned(), 1)], "the live `db` is not allowed");
}
