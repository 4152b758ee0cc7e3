//! Tests for project and branch isolation, including when it takes effect in clusters on an older log format.

use super::previews::{connect_command, deploy_preview};
use super::{Cluster, deploy, rollback, spec};
use crate::apply::apply;
use crate::command::{Command, Entry, LOG_FORMAT, Lifecycle, NewSecret, NewToken, Resource, SecretsChange};
use crate::model::{BuildOptions, Grant, NodeId, Redacted, Role, RuntimeKind, SecretForm, Source};
use crate::version::FORMAT_0_17;

/// Applies a command as `actor`, in the cluster's log format.
pub(super) fn propose(cluster: &mut Cluster, actor: &str, command: Command) -> Result<Resource, String> {
    let version = if matches!(command, Command::Upgrade) { LOG_FORMAT } else { cluster.state.version };
    let (clock, key) = (cluster.clock, Some(format!("key-{}", cluster.state.index)));
    let entry = Entry { version, clock, wall_time: clock, key, actor: actor.to_owned(), command };
    let index = cluster.state.index + 1;
    apply(&mut cluster.state, index, &entry).result().map_err(|error| error.to_string())
}

pub(super) fn set_node_version(cluster: &mut Cluster, version: &str) {
    version.clone_into(&mut cluster.state.nodes.get_mut(&NodeId(1)).unwrap().version);
}

pub(super) fn create_token(cluster: &mut Cluster, name: &str, roles: &[(&str, Role)]) {
    roles.iter().for_each(|(project, _)| cluster.create_projects(&[project]));
    let grant = Grant::Projects(roles.iter().map(|(project, role)| ((*project).to_owned(), *role)).collect());
    cluster.write_ok(Command::CreateToken(NewToken {
        name: name.to_owned(),
        hash: name.to_owned(),
        grant,
        ttl: None,
    }));
}

pub(super) fn deploy_route(name: &str, host: &str, prefix: &str) -> Command {
    let mut spec = spec();
    spec.routes.domains = vec![host.to_owned()];
    prefix.clone_into(&mut spec.routes.path_prefix);
    let mut command = deploy('a', spec);
    if let Command::Deploy { project, .. } = &mut command {
        name.clone_into(project);
    }
    command
}

fn set_secret(environment: &str, value: &str, retire: &[&str]) -> Command {
    let new_secret = NewSecret { value: Redacted(value.to_owned()), form: SecretForm::Variable };
    Command::SetSecrets(SecretsChange {
        project: "shop".to_owned(),
        environment: environment.to_owned(),
        set: [("KEY".to_owned(), new_secret)].into(),
        remove: Vec::new(),
        retire: retire.iter().map(|name| (*name).to_owned()).collect(),
        withdraw: [].into(),
    })
}

#[test]
fn first_use_of_shared_host_needs_deployer_of_both_projects() {
    let mut cluster = Cluster::new();
    create_token(&mut cluster, "ci", &[("shop", Role::Deployer), ("bank", Role::Viewer)]);
    create_token(&mut cluster, "both", &[("shop", Role::Deployer), ("bank", Role::Deployer)]);
    cluster.succeed(deploy_route("bank", "bank.test", "/"));
    cluster.succeed(deploy_route("mail", "www.mail.test", "/"));
    cluster.succeed(deploy_route("club", "*.club.test", "/"));
    let add_domain = |name: &str| Command::AddDomain {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        name: name.to_owned(),
    };
    for version in [13, FORMAT_0_17] {
        for command in [
            deploy_route("shop", "bank.test", "/login"),
            deploy_route("shop", "bank.localhost", "/login"),
            deploy_route("shop", "login.club.test", "/"),
            deploy_route("shop", "*.mail.test", "/"),
            add_domain("login.club.test"),
            add_domain("*.mail.test"),
        ] {
            cluster.state.version = version;
            let reason = propose(&mut cluster, "ci", command).unwrap_err();
            assert!(reason.contains("overlaps with another project's domain"), "{reason}");
        }
    }
    propose(&mut cluster, "both", deploy_route("shop", "bank.test", "/shop")).unwrap();
    for (prefix, allowed) in [("/login", false), ("/shopping", false), ("/shop", true), ("/shop/v2", true)] {
        assert_eq!(
            propose(&mut cluster, "ci", deploy_route("shop", "bank.test", prefix)).is_ok(),
            allowed,
            "{prefix}"
        );
    }
    assert!(
        propose(&mut cluster, "nobody", deploy_route("bank", "bank.test", "/")).is_ok(),
        "the owner keeps its host"
    );
}

#[test]
fn rollback_drops_host_now_owned_by_another_project() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy_route("shop", "bank.test", "/login"));
    cluster.succeed(deploy('b', spec()));
    cluster.succeed(deploy_route("bank", "bank.test", "/"));
    let Resource::Deployment(rollback_id) = cluster.write_ok(rollback(Some(first.0))) else {
        panic!("no deployment")
    };
    assert!(
        cluster.state.releases[&cluster.state.deployments[&rollback_id].to].spec.routes.domains.is_empty()
    );
}

#[test]
fn rollback_keeps_the_path_on_a_shared_domain() {
    let mut cluster = Cluster::new();
    create_token(&mut cluster, "ann", &[("shop", Role::Deployer), ("bank", Role::Deployer)]);
    cluster.succeed(deploy_route("bank", "bank.test", "/"));
    let first = cluster.succeed(deploy_route("shop", "bank.test", "/api"));
    cluster.succeed(deploy_route("shop", "bank.test", "/api/v2"));
    propose(&mut cluster, "ci", rollback(Some(first.0))).unwrap();
    let rollback = cluster.state.deployments.values().next_back().unwrap();
    assert_eq!(cluster.state.releases[&rollback.to].spec.routes.path_prefix, "/api/v2");
}

#[test]
fn preview_cannot_take_over_configured_environment() {
    let mut cluster = Cluster::new();
    cluster.write_ok(Command::CreateEnvironment {
        project: "shop".to_owned(),
        environment: "staging".to_owned(),
    });
    cluster.write_ok(set_secret("staging", "CANARY", &[]));
    let reason = propose(&mut cluster, "ann", deploy_preview("staging", None)).unwrap_err();
    assert!(reason.contains("that is not a preview"), "{reason}");
}

#[test]
fn retiring_a_secret_updates_previews_that_inherited_it() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(set_secret("preview", "FORMER", &[]));
    let first_preview = cluster.succeed(deploy_preview("one", None));
    cluster.succeed(deploy_preview("two", None));
    cluster.write_ok(set_secret("two", "own", &[]));
    propose(&mut cluster, "ann", set_secret("preview", "new", &["KEY"])).unwrap();
    let values: Vec<_> = cluster.state.releases.values().map(|r| r.variables["KEY"].0.as_str()).collect();
    assert_eq!(values, ["new", "own"], "{first_preview}");
}

#[test]
fn redeploy_rebuilds_after_build_secret_changes() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.state.nodes.get_mut(&NodeId(1)).unwrap().facts.runtime = Some(RuntimeKind::Docker);
    cluster.write_ok(set_secret("production", "one", &[]));
    let mut command = deploy('a', spec());
    let Command::Deploy { source, .. } = &mut command else { panic!("no deployment") };
    let context = source.uploaded_artifact().unwrap().clone();
    let options = BuildOptions { secrets: ["KEY".to_owned()].into(), ..BuildOptions::default() };
    *source = Source::Build {
        context: context.clone(),
        dockerfile: "Dockerfile".to_owned(),
        timeout: 60_000,
        options,
    };
    let Resource::Deployment(deployment) = cluster.write_ok(command) else { panic!("no deployment") };
    let release = cluster.state.deployments[&deployment].to;
    cluster.state.releases.get_mut(&release).unwrap().artifact = Some(context);
    propose(&mut cluster, "ann", set_secret("production", "two", &[])).unwrap();
    propose(&mut cluster, "ann", Command::Redeploy { deployment, no_rollback: false, basis: None }).unwrap();
    assert_eq!(
        cluster.state.releases.last().unwrap().artifact,
        None,
        "the image was built with the old value"
    );
}

#[test]
fn removing_project_disconnects_repository_once_cluster_is_upgraded() {
    let remove = || Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None });
    let counts =
        |cluster: &Cluster| (cluster.state.repositories.len(), cluster.state.notifications.channels.len());
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(connect_command());
    let mut old_cluster = cluster.clone();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(remove());
    assert_eq!(counts(&cluster), (0, 0));

    old_cluster.state.version = 12;
    set_node_version(&mut old_cluster, "0.7.0");
    propose(&mut old_cluster, "ann", remove()).unwrap();
    propose(&mut old_cluster, "ann", Command::CreateProject { name: "shop".to_owned() }).unwrap();
    assert_eq!(counts(&old_cluster), (1, 1), "older nodes must reach the same state");
    set_node_version(&mut old_cluster, env!("CARGO_PKG_VERSION"));
    propose(&mut old_cluster, "ann", Command::Upgrade).unwrap();
    assert_eq!(counts(&old_cluster), (0, 0));
}

#[test]
fn comparable_hash_ignores_only_message_wording() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(connect_command());
    cluster.succeed(deploy('a', spec()));
    let mut reworded_cluster = cluster.clone();
    for (cluster, name) in [(&mut cluster, "one"), (&mut reworded_cluster, "two")] {
        let command = Command::RemoveChannel { name: name.to_owned() };
        assert!(propose(cluster, "ann", command).unwrap_err().contains(name));
        cluster
            .state
            .notifications
            .queue
            .values_mut()
            .for_each(|notification| notification.title.push_str(name));
    }
    assert_ne!(cluster.state.hash(), reworded_cluster.state.hash());
    assert_eq!(cluster.state.comparable_hash(), reworded_cluster.state.comparable_hash());
    reworded_cluster.state.notifications.queue.pop_first().unwrap();
    assert_ne!(cluster.state.comparable_hash(), reworded_cluster.state.comparable_hash());
}
