//! What projects and branches cannot take from each other, and how a cluster of an older log format gets these rules.

use super::previews::{connect, show};
use super::{Cluster, deploy, rollback, spec};
use crate::apply::apply;
use crate::command::{Command, Entry, Lifecycle, Made, NewSecret, NewToken, SecretsChange};
use crate::model::{BuildOptions, Grant, NodeId, Opaque, Role, RuntimeKind, SecretForm, Source};
use crate::version::of_entry;

/// Applies a command as somebody, in the log format that a leader would choose.
fn propose(cluster: &mut Cluster, by: &str, command: Command) -> Result<Made, String> {
    let version = of_entry(&cluster.state, &command).map_err(|why| why.to_string())?;
    let (clock, key) = (cluster.clock, Some(format!("key-{}", cluster.state.index)));
    let entry = Entry { version, clock, wall: clock, key, by: by.to_owned(), command };
    let index = cluster.state.index + 1;
    apply(&mut cluster.state, index, &entry).made().map_err(|why| why.to_string())
}

fn run_program(cluster: &mut Cluster, version: &str) {
    version.clone_into(&mut cluster.state.nodes.get_mut(&NodeId(1)).unwrap().version);
}

fn token(cluster: &mut Cluster, name: &str, roles: &[(&str, Role)]) {
    let grant = Grant::Projects(roles.iter().map(|(project, role)| ((*project).to_owned(), *role)).collect());
    cluster.ok(Command::CreateToken(NewToken {
        name: name.to_owned(),
        hash: name.to_owned(),
        grant,
        ttl: None,
    }));
}

fn serve(name: &str, host: &str, prefix: &str) -> Command {
    let mut spec = spec();
    spec.routes.domains = vec![host.to_owned()];
    prefix.clone_into(&mut spec.routes.path_prefix);
    let mut command = deploy('a', spec);
    if let Command::Deploy { project, .. } = &mut command {
        name.clone_into(project);
    }
    command
}

fn secret(environment: &str, value: &str, retire: &[&str]) -> Command {
    let new = NewSecret { value: Opaque(value.to_owned()), form: SecretForm::Variable };
    Command::SetSecrets(SecretsChange {
        project: "shop".to_owned(),
        environment: environment.to_owned(),
        set: [("KEY".to_owned(), new)].into(),
        remove: Vec::new(),
        retire: retire.iter().map(|name| (*name).to_owned()).collect(),
    })
}

#[test]
fn a_host_is_shared_only_with_a_role_in_its_project_and_then_stays_shared() {
    let mut cluster = Cluster::new();
    token(&mut cluster, "ci", &[("shop", Role::Deployer), ("bank", Role::Viewer)]);
    token(&mut cluster, "both", &[("shop", Role::Deployer), ("bank", Role::Deployer)]);
    cluster.succeed(serve("bank", "bank.test", "/"));
    cluster.succeed(serve("mail", "www.mail.test", "/"));
    cluster.succeed(serve("club", "*.club.test", "/"));
    let add = |name: &str| Command::AddDomain {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        name: name.to_owned(),
    };
    // The rules hold from the moment at which all nodes know them.
    for version in [12, 13] {
        for command in [
            serve("shop", "bank.test", "/login"),
            serve("shop", "bank.localhost", "/login"),
            serve("shop", "login.club.test", "/"),
            serve("shop", "*.mail.test", "/"),
            add("login.club.test"),
            add("*.mail.test"),
        ] {
            cluster.state.version = version;
            let why = propose(&mut cluster, "ci", command).unwrap_err();
            assert!(why.contains("overlaps with one of another project"), "{why}");
        }
    }
    propose(&mut cluster, "both", serve("shop", "bank.test", "/shop")).unwrap();
    for (prefix, allowed) in [("/login", false), ("/shopping", false), ("/shop", true), ("/shop/v2", true)] {
        assert_eq!(
            propose(&mut cluster, "ci", serve("shop", "bank.test", prefix)).is_ok(),
            allowed,
            "{prefix}"
        );
    }
    assert!(
        propose(&mut cluster, "nobody", serve("bank", "bank.test", "/")).is_ok(),
        "the owner keeps its host"
    );
}

#[test]
fn a_rollback_does_not_bring_back_a_path_of_a_host_that_is_another_projects_by_now() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(serve("shop", "bank.test", "/login"));
    cluster.succeed(deploy('b', spec()));
    cluster.succeed(serve("bank", "bank.test", "/"));
    let Made::Deployment(back) = cluster.ok(rollback(Some(first.0))) else { panic!("no deployment") };
    assert!(cluster.state.releases[&cluster.state.deployments[&back].to].spec.routes.domains.is_empty());
}

#[test]
fn a_rollback_to_a_path_that_needs_consent_is_refused_and_the_project_keeps_its_host() {
    let mut cluster = Cluster::new();
    token(&mut cluster, "ann", &[("shop", Role::Deployer), ("bank", Role::Deployer)]);
    cluster.succeed(serve("bank", "bank.test", "/"));
    let first = cluster.succeed(serve("shop", "bank.test", "/api"));
    cluster.succeed(serve("shop", "bank.test", "/api/v2"));
    let why = propose(&mut cluster, "ci", rollback(Some(first.0))).unwrap_err();
    assert!(why.contains("a deployer of both projects"), "{why}");
    propose(&mut cluster, "ann", rollback(Some(first.0))).unwrap();
}

#[test]
fn a_branch_does_not_take_over_a_prepared_environment() {
    let mut cluster = Cluster::new();
    cluster.ok(secret("staging", "CANARY", &[]));
    cluster.state.version = 12;
    let why = propose(&mut cluster, "ann", show("staging", None)).unwrap_err();
    assert!(why.contains("that is no preview"), "{why}");
}

#[test]
fn a_retired_secret_leaves_the_previews_that_inherited_it() {
    let mut cluster = Cluster::new();
    cluster.ok(secret("preview", "FORMER", &[]));
    let inherits = cluster.succeed(show("one", None));
    cluster.succeed(show("two", None));
    cluster.ok(secret("two", "own", &[]));
    cluster.state.version = 12;
    run_program(&mut cluster, "0.7.0");
    let why = propose(&mut cluster, "ann", secret("preview", "new", &["KEY"])).unwrap_err();
    assert!(why.contains("upgrade them first"), "{why}");
    run_program(&mut cluster, env!("CARGO_PKG_VERSION"));
    propose(&mut cluster, "ann", secret("preview", "new", &["KEY"])).unwrap();
    let values: Vec<_> = cluster.state.releases.values().map(|r| r.variables["KEY"].0.as_str()).collect();
    assert_eq!(values, ["new", "own"], "{inherits}");
}

#[test]
fn a_restart_builds_again_after_a_build_secret_has_changed() {
    let mut cluster = Cluster::new();
    cluster.state.nodes.get_mut(&NodeId(1)).unwrap().facts.runtime = Some(RuntimeKind::Docker);
    cluster.ok(secret("production", "one", &[]));
    let mut command = deploy('a', spec());
    let Command::Deploy { source, .. } = &mut command else { panic!("no deployment") };
    let context = source.stored().unwrap().clone();
    let options = BuildOptions { secrets: ["KEY".to_owned()].into(), ..BuildOptions::default() };
    *source = Source::Build {
        context: context.clone(),
        dockerfile: "Dockerfile".to_owned(),
        timeout: 60_000,
        options,
    };
    let Made::Deployment(deployment) = cluster.ok(command) else { panic!("no deployment") };
    let release = cluster.state.deployments[&deployment].to;
    cluster.state.releases.get_mut(&release).unwrap().artifact = Some(context);
    propose(&mut cluster, "ann", secret("production", "two", &[])).unwrap();
    propose(&mut cluster, "ann", Command::Redeploy { deployment }).unwrap();
    assert_eq!(cluster.state.releases.last().unwrap().artifact, None, "the image has the former value");
}

#[test]
fn a_removed_project_loses_its_repository_also_one_that_an_older_format_removed() {
    let remove = || Command::Lifecycle(Lifecycle::Remove { project: "shop".to_owned(), environment: None });
    let left =
        |cluster: &Cluster| (cluster.state.repositories.len(), cluster.state.notifications.channels.len());
    let mut cluster = Cluster::new();
    cluster.ok(connect());
    let mut older = cluster.clone();
    cluster.succeed(deploy('a', spec()));
    cluster.ok(remove());
    assert_eq!(left(&cluster), (0, 0));

    older.state.version = 12;
    run_program(&mut older, "0.7.0");
    propose(&mut older, "ann", remove()).unwrap();
    propose(&mut older, "ann", Command::CreateProject { name: "shop".to_owned() }).unwrap();
    assert_eq!(left(&older), (1, 1), "older nodes must come to the same state");
    run_program(&mut older, env!("CARGO_PKG_VERSION"));
    propose(&mut older, "ann", Command::Upgrade).unwrap();
    assert_eq!(left(&older), (0, 0));
}

#[test]
fn the_compared_hash_ignores_the_wording_of_messages_and_nothing_else() {
    let mut cluster = Cluster::new();
    cluster.ok(connect());
    cluster.succeed(deploy('a', spec()));
    let mut reworded = cluster.clone();
    for (cluster, name) in [(&mut cluster, "one"), (&mut reworded, "two")] {
        let missing = Command::RemoveChannel { name: name.to_owned() };
        assert!(propose(cluster, "ann", missing).unwrap_err().contains(name));
        cluster.state.notifications.notices.values_mut().for_each(|notice| notice.title.push_str(name));
    }
    assert_ne!(cluster.state.hash(), reworded.state.hash());
    assert_eq!(cluster.state.comparable_hash(), reworded.state.comparable_hash());
    reworded.state.notifications.notices.pop_first().unwrap();
    assert_ne!(cluster.state.comparable_hash(), reworded.state.comparable_hash());
    run_program(&mut cluster, "0.7.0");
    assert_eq!(cluster.state.comparable_hash(), cluster.state.hash(), "that program hashes everything");
}
