//! Tests for the commit metadata of releases.

use super::{Cluster, deploy, spec};
use crate::command::{Command, NewChannel, Outcome};
use crate::model::{Commit, Receiver, Redacted, Spec, Topic};

fn spec_with_commit(hash: &str, subject: &str) -> Spec {
    let commit = Commit {
        hash: hash.repeat(40),
        subject: subject.to_owned(),
        author: "Ann".to_owned(),
        reference: "main".to_owned(),
        ..Commit::default()
    };
    Spec { commit: Some(commit), ..spec() }
}

#[test]
fn new_commit_with_same_content_creates_no_release() {
    let mut cluster = Cluster::new();
    let first = cluster.succeed(deploy('a', spec_with_commit("1", "Begin")));
    let reply = cluster.write(deploy('a', spec_with_commit("2", "Write a README")));
    assert!(matches!(reply.outcome, Outcome::NoChange(_)), "{reply:?}");
    let release = &cluster.state.releases[&cluster.state.deployments[&first].to];
    assert_eq!(release.spec.commit.as_ref().unwrap().summary(), "1111111 Begin (Ann)");
    cluster.succeed(deploy('b', spec_with_commit("2", "Write a README")));
}

#[test]
fn rejects_invalid_commit_metadata() {
    let mut cluster = Cluster::new();
    for bad_spec in [
        spec_with_commit("1", "two\nlines"),
        spec_with_commit("x", "no hash"),
        spec_with_commit("1", &"long ".repeat(50)),
        spec_with_commit("12", "too long a hash"),
    ] {
        let reason = cluster.write_err(deploy('a', bad_spec));
        assert!(reason.contains("a full hash"), "{reason}");
    }
}

#[test]
fn notification_includes_the_commit() {
    let mut cluster = Cluster::new();
    let channel = NewChannel {
        name: "team".to_owned(),
        receiver: Receiver::Webhook { host: "hooks.example.com".to_owned() },
        secret: Redacted("sealed".to_owned()),
        root_cert: None,
        projects: [].into(),
        topics: [Topic::Started].into(),
        allow_private: false,
    };
    cluster.write_ok(Command::AddChannel(channel));
    cluster.write_ok(deploy('a', spec_with_commit("1", "Begin")));
    let mut lines = cluster.state.notifications.queue.values().flat_map(|notification| &notification.details);
    assert!(lines.any(|line| line == "Commit 1111111 Begin (Ann)"));
}
