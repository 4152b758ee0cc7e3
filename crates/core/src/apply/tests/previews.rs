//! Previews, and repositories that projects follow.

use std::collections::BTreeMap;

use super::{Cluster, deploy, spec};
use crate::command::{Command, NewRepository, Observation, Repositories};
use crate::model::{
    Artifact, CommitOutcome, Forge, Opaque, PreviewRules, PullRequest, Source, Spec, Standing, Variables,
};
use crate::previews::{name, reduce};

pub(super) fn show(branch: &str, pull_request: Option<u64>) -> Command {
    let rules = PreviewRules {
        branch: branch.to_owned(),
        pull_request,
        followed: pull_request.is_some(),
        limit: 2,
        ..PreviewRules::default()
    };
    let mut spec: Spec = spec();
    reduce(&mut spec, rules);
    Command::Deploy {
        project: "shop".to_owned(),
        environment: name(branch, pull_request),
        source: Source::Bundle { bundle: Artifact::bundle("a".repeat(64), 1_200_000) },
        spec,
        supersede: false,
    }
}

fn set(environment: &str, name: &str, value: &str) -> Command {
    let set = Variables::from([(name.to_owned(), Opaque(value.to_owned()))]);
    let (project, environment) = ("shop".to_owned(), environment.to_owned());
    Command::SetVariables { project, environment, set, remove: vec![] }
}

#[test]
fn a_preview_gets_what_is_set_for_previews_and_nothing_of_production() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.ok(set("production", "DATABASE", "CANARY"));
    cluster.ok(set("preview", "DATABASE", "test"));
    let id = cluster.succeed(show("feature/x", None));
    let release = &cluster.state.releases[&cluster.state.deployments[&id].to];
    let values: Vec<_> = release.variables.values().map(|value| value.0.as_str()).collect();
    assert_eq!(values, ["test"]);
    assert!(release.spec.processes.values().all(|process| process.instances == 1));
    let environment = cluster.state.environment("shop", "feature-x").unwrap();
    assert_eq!(environment.label.as_deref(), Some("feature-x-shop"));
}

#[test]
fn only_so_many_previews_are_made_and_none_takes_the_place_of_another() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.succeed(show("one", None));
    cluster.succeed(show("two", None));
    let why = cluster.refused(show("three", None));
    assert!(why.contains("at most 2 are allowed: one, two"), "{why}");
    cluster.ok(show("one", None));
    let why = cluster.refused(show("ONE", None));
    assert!(why.contains("is the preview of branch one already"), "{why}");
    let mut production = deploy('a', spec());
    if let Command::Deploy { environment, .. } = &mut production {
        "one".clone_into(environment);
    }
    let why = cluster.refused(production);
    assert!(why.contains("push there instead"), "{why}");
}

pub(super) fn connect() -> Command {
    Command::Repositories(Repositories::Connect(NewRepository {
        project: "shop".to_owned(),
        forge: Forge::Github,
        url: "https://github.com/ann/shop".to_owned(),
        directory: String::new(),
        secret: Opaque("sealed".to_owned()),
        root: None,
        allow_private: false,
    }))
}

fn looked(heads: &[(&str, &str)], pulls: &[(u64, &str)]) -> Command {
    let pull = |(number, commit): &(u64, &str)| {
        let found = PullRequest {
            title: "New checkout".to_owned(),
            author: "eve".to_owned(),
            branch: "checkout".to_owned(),
            commit: (*commit).to_owned(),
            reference: format!("refs/pull/{number}/head"),
            fork: true,
            approved: Some("by the stranger".to_owned()),
        };
        (*number, found)
    };
    let head = |(name, commit): &(&str, &str)| (format!("refs/heads/{name}"), (*commit).to_owned());
    Command::Repositories(Repositories::Looked {
        project: "shop".to_owned(),
        heads: Ok(heads.iter().map(head).collect()),
        first: Some("refs/heads/main".to_owned()),
        pull_requests: pulls.iter().map(pull).collect(),
    })
}

fn approve(commit: &str) -> Command {
    let (project, commit) = ("shop".to_owned(), commit.to_owned());
    Command::Repositories(Repositories::Approve { project, pull_request: 7, commit })
}

#[test]
fn a_strangers_commit_runs_once_somebody_has_read_that_very_commit() {
    let mut cluster = Cluster::new();
    assert!(cluster.refused(approve("aaa")).contains("no repository"));
    cluster.ok(connect());
    cluster.ok(looked(&[("main", "m1"), ("old", "o1")], &[(7, "aaa")]));
    let pull = |cluster: &Cluster| {
        let repository = cluster.state.repositories.values().next().unwrap();
        repository.pull_requests[&7].clone()
    };
    assert!(!pull(&cluster).may_run(), "a forge cannot approve");
    cluster.ok(approve("aaa"));
    assert!(pull(&cluster).may_run());
    cluster.ok(looked(&[("main", "m1"), ("old", "o1")], &[(7, "bbb")]));
    assert!(!pull(&cluster).may_run(), "a new commit is a new question");
    let why = cluster.refused(approve("aaa"));
    assert!(why.contains("has another commit by now, bbb"), "{why}");
}

#[test]
fn of_what_was_there_before_the_default_branch_is_deployed() {
    let mut cluster = Cluster::new();
    cluster.ok(connect());
    cluster.ok(looked(&[("main", "m1"), ("old", "o1")], &[]));
    let seen = |cluster: &Cluster| -> BTreeMap<String, CommitOutcome> {
        let repository = cluster.state.repositories.values().next().unwrap();
        repository.seen.iter().map(|(name, seen)| (name.clone(), seen.outcome.clone())).collect()
    };
    assert_eq!(seen(&cluster), BTreeMap::from([("refs/heads/old".to_owned(), CommitOutcome::Earlier)]));
    cluster.ok(looked(&[("main", "m1")], &[]));
    assert!(seen(&cluster).is_empty(), "a branch that is gone is forgotten");
}

#[test]
fn a_preview_wakes_when_somebody_asks_for_it() {
    let mut cluster = Cluster::new();
    cluster.succeed(show("one", None));
    let id = cluster.state.environment("shop", "one").unwrap().id;
    cluster.act(crate::command::Action::Sleep { environment: id });
    assert_eq!(cluster.state.environments[&id].standing, Standing::Asleep);
    cluster.see(3, Observation::Used { environment: id, requests: 1 });
    assert_eq!(cluster.state.environments[&id].standing, Standing::Open);
}
