//! Tests for the refs of a project's git remote.

use super::{Cluster, deploy, rollback, spec};
use crate::command::{Command, RefChanges, RefTarget};
use crate::model::{CloneKind, Commit, DeploymentId, Redacted, Spec};
use crate::pushed_refs::{MAX_REFS, list};

fn changes(names: &[&str], digit: &str, deployment: Option<DeploymentId>) -> RefChanges {
    let target = (!digit.is_empty()).then(|| RefTarget { hash: digit.repeat(40), deployment });
    let refs = names.iter().map(|name| (format!("refs/{name}"), target.clone())).collect();
    RefChanges { project: "shop".to_owned(), directory: String::new(), refs, sender: None }
}

fn push(names: &[&str], digit: &str, deployment: Option<DeploymentId>) -> Command {
    Command::RecordRefs(changes(names, digit, deployment))
}

/// Returns each ref with the first digit of its hash, and `!` if it can be deployed again.
fn listing(cluster: &Cluster, directory: &str) -> String {
    let refs = list(&cluster.state, "shop", directory).refs.into_iter().map(|(name, listed)| {
        let digit = listed.hash.as_ref().map_or("?", |hash| &hash[..1]);
        format!("{}={digit}{}", &name[5..], if listed.is_redeployable { "!" } else { "" })
    });
    refs.collect::<Vec<_>>().join(" ")
}

#[test]
fn branch_is_redeployable_unless_its_commit_is_live() {
    let mut cluster = Cluster::new();
    assert_eq!(listing(&cluster, ""), "heads/main=?");
    cluster.succeed(deploy('a', spec()));
    let second = cluster.succeed(deploy('b', spec()));
    cluster.write_ok(push(&["heads/main", "tags/v2"], "2", Some(second)));
    assert_eq!(listing(&cluster, ""), "heads/main=2 tags/v2=2");
    assert_eq!(listing(&cluster, "apps/other"), "heads/main=?");
    cluster.succeed(rollback(None));
    assert_eq!(listing(&cluster, ""), "heads/main=2! tags/v2=2");
    cluster.succeed(rollback(Some(second.0)));
    assert_eq!(listing(&cluster, ""), "heads/main=2 tags/v2=2");
    let set = [("COLOUR".to_owned(), Redacted("blue".to_owned()))].into();
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    cluster.write_ok(Command::SetVariables { project, environment, set, remove: vec![] });
    cluster.write_ok(push(&["tags/v2"], "", None));
    assert_eq!(listing(&cluster, ""), "heads/main=2!");
}

#[test]
fn push_that_finishes_late_does_not_move_the_branch_back() {
    let mut cluster = Cluster::new();
    let (first, second) = (cluster.succeed(deploy('a', spec())), cluster.succeed(deploy('b', spec())));
    cluster.write_ok(push(&["heads/main"], "2", Some(second)));
    cluster.write_ok(push(&["heads/main"], "1", Some(first)));
    assert_eq!(listing(&cluster, ""), "heads/main=2");
    cluster.succeed(rollback(None));
    cluster.write_ok(push(&["heads/main"], "1", Some(first)));
    assert_eq!(listing(&cluster, ""), "heads/main=1", "a forced push of the live commit");
}

#[test]
fn branch_follows_the_deployment_of_an_interrupted_push() {
    let spec_at = |digit: &str| {
        let commit = Commit { hash: digit.repeat(40), reference: "main".to_owned(), ..Commit::default() };
        Spec { commit: Some(commit), ..spec() }
    };
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec_at("1")));
    cluster.write_ok(push(&["heads/main"], "1", Some(first)));
    let mut uncommitted = spec_at("2");
    uncommitted.commit.as_mut().unwrap().dirty = true;
    uncommitted.health.path = "/draft".to_owned();
    let mut with_changes = cluster.clone();
    with_changes.succeed(deploy('b', uncommitted));
    assert!(listing(&with_changes, "").starts_with("heads/main=1"));
    cluster.succeed(deploy('b', spec_at("2")));
    assert_eq!(listing(&cluster, ""), "heads/main=2");
}

#[test]
fn refs_are_validated_and_bounded() {
    let mut cluster = Cluster::new();
    assert!(cluster.write_err(push(&["heads/main"], "1", None)).contains("no project"));
    cluster.succeed(deploy('a', spec()));
    for (name, digit) in [("heads/a b", "1"), ("heads/a\nb", "1"), ("heads/../a", "1"), ("heads/a", "x")] {
        assert!(cluster.write_err(push(&[name], digit, None)).contains("invalid ref"), "{name}");
    }
    cluster.write_ok(push(&["heads/main", "tags/z-oldest"], "1", None));
    let names: Vec<_> = (1..MAX_REFS).map(|n| format!("tags/v{n}")).collect();
    cluster.write_ok(push(&names.iter().map(String::as_str).collect::<Vec<_>>(), "2", None));
    for kind in [CloneKind::Complete, CloneKind::Shallow, CloneKind::Complete] {
        let sender = Some(("ci".to_owned(), kind));
        cluster.write_ok(Command::RecordRefs(RefChanges { sender, ..changes(&[], "", None) }));
    }
    let pushed = &cluster.state.project("shop").unwrap().pushed_refs;
    assert_eq!((pushed.all().count(), pushed.get("", "refs/tags/z-oldest")), (MAX_REFS, None));
    assert!(pushed.get("", "refs/heads/main").is_some());
    assert_eq!(pushed.senders["ci"], CloneKind::Shallow);
}
