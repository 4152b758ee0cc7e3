use std::collections::BTreeMap;
use std::sync::Arc;

use super::{check, find, known, names, services};
use crate::model::{
    ClusterState, Covered, Endpoint, Environment, EnvironmentId, Instance, InstanceId, NetworkRules, NodeId,
    ProcessSpec, Project, ProjectId, Release, ReleaseId, Seen, Source, Spec, Variables,
};
use crate::routes::routes;
use crate::table::{Name, inner_host};
use crate::tables::Tables;

/// A project with a release that runs in `production`, all with the same number.
fn deploy(state: &mut ClusterState, n: u64, name: &str, spec: Spec) {
    let project = Project { id: ProjectId(n), name: name.to_owned(), created_at: 0, preview_password: 0 };
    state.projects.insert(project.id, project);
    let environment = Environment {
        id: EnvironmentId(n),
        project: ProjectId(n),
        name: "production".to_owned(),
        label: None,
        standing: Default::default(),
        current: Some(ReleaseId(n)),
        variables: Variables::new(),
        secrets: BTreeMap::new(),
        settings: Default::default(),
        scale: BTreeMap::new(),
        crashes: 0,
        backoff_until: 0,
        home: None,
        schema: None,
        maintenance: None,
        preview: None,
        archives: BTreeMap::new(),
        volumes_lost: None,
    };
    state.environments.insert(environment.id, environment);
    let release = Release {
        id: ReleaseId(n),
        environment: EnvironmentId(n),
        source: Source::Image { reference: name.to_owned(), id: String::new(), node: NodeId(1) },
        artifact: None,
        spec: spec.into(),
        covered: Covered::default(),
        variables: Variables::new(),
        files: Variables::new(),
        created_at: 0,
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

/// A shop with a database: an instance of that runs on each of two nodes.
fn town(allow: &[&str]) -> ClusterState {
    let mut state = ClusterState::default();
    let of_shop = [("web", process(true, Some(3000))), ("mails", process(false, None))];
    deploy(&mut state, 1, "shop", spec(&of_shop, &[("db", "shop-db")], &[]));
    deploy(&mut state, 2, "shop-db", spec(&[("web", process(false, None))], &[], allow));
    for node in [1, 2] {
        let id = InstanceId(node);
        let mut instance = Instance::new(id, EnvironmentId(2), ReleaseId(2), "web", NodeId(node));
        let address = format!("172.18.0.{node}:5432");
        instance.endpoint = Some(Endpoint { address, incarnation: "1".to_owned() });
        instance.seen = Seen::Ready;
        state.instances.insert(id, instance);
    }
    state
}

fn known_by_all(state: &ClusterState) -> Vec<Name> {
    state.environments.values().flat_map(|environment| known(state, environment)).collect()
}

#[test]
fn a_project_that_allows_it_is_reached_at_the_ports_where_it_listens() {
    let state = town(&["shop"]);
    let all = known_by_all(&state);
    let told: Vec<_> = all.iter().map(|n| (n.name.as_str(), n.of.0, n.process.as_deref())).collect();
    assert_eq!(told, [("db", 2, Some("web")), ("web", 1, None)]);
    assert_eq!(all[0].ports.iter().copied().collect::<Vec<_>>(), [5432]);
    assert_eq!(all[1].ports.iter().copied().collect::<Vec<_>>(), [80, 3000]);
    let near = &services(&state, NodeId(1), EnvironmentId(2))[0];
    assert_eq!((near.local.len(), near.nodes.iter().map(|n| n.0).collect::<Vec<_>>()), (1, vec![2]));
}

#[test]
fn who_is_not_allowed_reaches_nobody_and_is_told_why() {
    let state = town(&["other"]);
    assert_eq!(known_by_all(&state).iter().map(|n| n.name.as_str()).collect::<Vec<_>>(), ["web"]);
    let (shop, spec) = (&state.environments[&EnvironmentId(1)], &state.releases[&ReleaseId(1)].spec);
    // The container knows the name all the same, as it may be allowed later.
    assert!(names(spec).contains("db"));
    assert!(find(&state, shop, spec, "db").unwrap_err().contains("allow = [\"shop\"]"));
    let mut staging = shop.clone();
    staging.name = "staging".to_owned();
    assert!(
        find(&state, &staging, spec, "db").unwrap_err().contains("not deployed in the environment staging")
    );
}

#[test]
fn what_cannot_be_a_link_is_refused() {
    let with =
        |name: &str, project: &str| check(&spec(&[("web", process(true, None))], &[(name, project)], &[]));
    for good in ["db", "my_db", "cache.internal"] {
        assert_eq!(with(good, "shop-db"), Ok(()), "{good}");
    }
    for bad in ["", "DB", "db:5432", "-db", "a b", "web", &"a".repeat(64)] {
        assert!(with(bad, "shop-db").is_err(), "{bad}");
    }
    assert!(with("db", "Shop DB").is_err());
}

#[test]
fn a_table_knows_what_changed_in_the_environment_that_a_link_leads_to() {
    let mut state = town(&["shop"]);
    let mut tables = Tables::new(NodeId(1));
    let ports = |tables: &mut Tables, state: &ClusterState| {
        let table = tables.table(state);
        assert_eq!(table, routes(state, NodeId(1)));
        let names = table.names.iter().filter(|name| name.name == "db");
        names.flat_map(|name| name.ports.clone()).collect::<Vec<_>>()
    };
    assert_eq!(ports(&mut tables, &state), [5432]);
    state.instances.change_where(
        |i| i.environment == EnvironmentId(2),
        |i| {
            i.endpoint = Some(Endpoint { address: "172.18.0.1:6000".to_owned(), incarnation: "2".to_owned() })
        },
    );
    assert_eq!(ports(&mut tables, &state), [6000]);
    let spec = &mut state.releases.get_mut(&ReleaseId(2)).unwrap().spec;
    Arc::make_mut(spec).network.allow.clear();
    assert!(ports(&mut tables, &state).is_empty());
    state.domain = "example.com".to_owned();
    ports(&mut tables, &state);
    state.environments.remove(&EnvironmentId(1));
    ports(&mut tables, &state);
}

#[test]
fn an_application_has_a_route_by_name_while_anybody_links_to_it() {
    let (mut state, mut tables) = (ClusterState::default(), Tables::new(NodeId(1)));
    let mut has_route = |state: &ClusterState| {
        let table = tables.table(state);
        assert_eq!(table, routes(state, NodeId(1)));
        table.routes.iter().any(|route| route.hosts == [inner_host(EnvironmentId(2))])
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
fn a_change_renews_only_its_environment_and_those_that_link_to_it() {
    let (mut state, mut tables) = (town(&["shop"]), Tables::new(NodeId(1)));
    deploy(&mut state, 3, "blog", spec(&[("web", process(true, None))], &[("db", "blog-db")], &[]));
    tables.table(&state);
    state.instances.remove(&InstanceId(1));
    tables.table(&state);
    assert_eq!(*tables.renewed(), [1, 2].map(EnvironmentId).into());
}
