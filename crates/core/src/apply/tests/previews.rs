//! Tests for previews and connected repositories.

use std::collections::BTreeMap;

use super::{Cluster, deploy, spec};
use crate::command::{Command, NewRepository, Observation, RepositoryCommand};
use crate::model::{
    Artifact, CommitOutcome, EnvironmentStatus, Forge, PreviewRules, PullRequest, Redacted, Source, Spec,
    Variables,
};
use crate::previews::{adapt_spec, environment_name};

pub(super) fn deploy_preview(branch: &str, pull_request: Option<u64>) -> Command {
    let rules = PreviewRules {
        branch: branch.to_owned(),
        pull_request,
        from_repository: pull_request.is_some(),
        limit: 2,
        ..PreviewRules::default()
    };
    let mut spec: Spec = spec();
    adapt_spec(&mut spec, rules);
    Command::Deploy {
        project: "shop".to_owned(),
        environment: environment_name(branch, pull_request),
        source: Source::Bundle { bundle: Artifact::bundle("a".repeat(64), 1_200_000) },
        spec,
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    }
}

fn set_variable(environment: &str, name: &str, value: &str) -> Command {
    let set = Variables::from([(name.to_owned(), Redacted(value.to_owned()))]);
    let (project, environment) = ("shop".to_owned(), environment.to_owned());
    Command::SetVariables { project, environment, set, remove: vec![] }
}

#[test]
fn preview_gets_preview_variables_but_not_production_ones() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(set_variable("production", "DATABASE", "CANARY"));
    cluster.write_ok(set_variable("preview", "DATABASE", "test"));
    let id = cluster.succeed(deploy_preview("feature/x", None));
    let release = &cluster.state.releases[&cluster.state.deployments[&id].to];
    let values: Vec<_> = release.variables.values().map(|value| value.0.as_str()).collect();
    assert_eq!(values, ["test"]);
    assert!(release.spec.processes.values().all(|process| process.instances == 1));
    let environment = cluster.state.environment("shop", "feature-x").unwrap();
    assert_eq!(environment.label.as_deref(), Some("feature-x-shop"));
}

#[test]
fn previews_are_limited_and_cannot_replace_each_other() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.succeed(deploy_preview("one", None));
    cluster.succeed(deploy_preview("two", None));
    let error = cluster.write_err(deploy_preview("three", None));
    assert!(error.contains("the limit is 2 (existing previews: one, two)"), "{error}");
    cluster.write_ok(deploy_preview("one", None));
    let error = cluster.write_err(deploy_preview("ONE", None));
    assert!(error.contains("is already the preview of branch one"), "{error}");
    let mut regular_deploy = deploy('a', spec());
    if let Command::Deploy { environment, .. } = &mut regular_deploy {
        "one".clone_into(environment);
    }
    let error = cluster.write_err(regular_deploy);
    assert!(error.contains("push to that branch instead"), "{error}");
}

pub(super) fn connect_command() -> Command {
    Command::Repositories(RepositoryCommand::Connect(NewRepository {
        project: "shop".to_owned(),
        forge: Forge::Github,
        url: "https://github.com/ann/shop".to_owned(),
        directory: String::new(),
        secret: Redacted("sealed".to_owned()),
        api_url: None,
        app_id: None,
        root_cert: None,
        allow_private: false,
        basis: None,
    }))
}

fn poll_result(heads: &[(&str, &str)], pulls: &[(u64, &str)]) -> Command {
    let to_pr_entry = |(number, commit): &(u64, &str)| {
        let pull_request = PullRequest {
            title: "New checkout".to_owned(),
            author: "eve".to_owned(),
            branch: "checkout".to_owned(),
            commit: (*commit).to_owned(),
            reference: format!("refs/pull/{number}/head"),
            fork: true,
            approved_commit: Some("by the stranger".to_owned()),
        };
        (*number, pull_request)
    };
    let to_head_entry = |(name, commit): &(&str, &str)| (format!("refs/heads/{name}"), (*commit).to_owned());
    Command::Repositories(RepositoryCommand::Polled {
        project: "shop".to_owned(),
        heads: Ok(heads.iter().map(to_head_entry).collect()),
        initial_branch: Some("refs/heads/main".to_owned()),
        pull_requests: pulls.iter().map(to_pr_entry).collect(),
    })
}

fn approve(commit: &str) -> Command {
    let (project, commit) = ("shop".to_owned(), commit.to_owned());
    Command::Repositories(RepositoryCommand::Approve { project, pull_request: 7, commit })
}

#[test]
fn each_fork_commit_needs_approval() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    assert!(cluster.write_err(approve("aaa")).contains("no repository"));
    cluster.write_ok(connect_command());
    cluster.write_ok(poll_result(&[("main", "m1"), ("old", "o1")], &[(7, "aaa")]));
    let pull_request = |cluster: &Cluster| {
        let repository = cluster.state.repositories.values().next().unwrap();
        repository.pull_requests[&7].clone()
    };
    assert!(!pull_request(&cluster).may_build(), "a polled pull request cannot approve itself");
    cluster.write_ok(approve("aaa"));
    assert!(pull_request(&cluster).may_build());
    cluster.write_ok(poll_result(&[("main", "m1"), ("old", "o1")], &[(7, "bbb")]));
    assert!(!pull_request(&cluster).may_build(), "a new commit needs a new approval");
    let error = cluster.write_err(approve("aaa"));
    assert!(error.contains("now has a different commit, bbb"), "{error}");
}

#[test]
fn only_default_branch_is_deployed_on_connect() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(connect_command());
    cluster.write_ok(poll_result(&[("main", "m1"), ("old", "o1")], &[]));
    let outcomes = |cluster: &Cluster| -> BTreeMap<String, CommitOutcome> {
        let repository = cluster.state.repositories.values().next().unwrap();
        repository.processed_commits.iter().map(|(name, head)| (name.clone(), head.outcome.clone())).collect()
    };
    assert_eq!(
        outcomes(&cluster),
        BTreeMap::from([("refs/heads/old".to_owned(), CommitOutcome::Preexisting)])
    );
    cluster.write_ok(poll_result(&[("main", "m1")], &[]));
    assert!(outcomes(&cluster).is_empty(), "a deleted branch is no longer tracked");
}

#[test]
fn preview_wakes_on_request() {
    let mut cluster = Cluster::new();
    cluster.succeed(deploy_preview("one", None));
    let id = cluster.state.environment("shop", "one").unwrap().id;
    cluster.apply_action(crate::command::Action::Sleep { environment: id });
    assert_eq!(cluster.state.environments[&id].status, EnvironmentStatus::Asleep);
    cluster.observe(3, Observation::PreviewRequested { environment: id, requests: 1 });
    assert_eq!(cluster.state.environments[&id].status, EnvironmentStatus::Active);
}

#[test]
fn preview_stays_protected_after_a_rollback_to_a_public_release() {
    let mut cluster = Cluster::new();
    let mut public = deploy_preview("topic", None);
    let Command::Deploy { project, environment, spec, .. } = &mut public else { panic!("no deployment") };
    let (project, environment) = (project.clone(), environment.clone());
    spec.preview.as_mut().unwrap().public = true;
    spec.health.path = "/old".to_owned();
    let first = cluster.succeed(public);
    cluster.succeed(deploy_preview("topic", None));
    let (intent, accepted) =
        (crate::releasing::Intent::Redeploy { deployment: first, no_rollback: false }, [].into());
    let request = crate::releasing::Request {
        project: project.clone(),
        environment: environment.clone(),
        intent,
        accepted,
        seen: None,
    };
    let comparison = crate::releasing::prepare(&cluster.state, "test", &request).unwrap().comparison.unwrap();
    assert_eq!(comparison.harms[0].name, "no-password");

    let id = cluster.succeed(Command::Rollback {
        project,
        environment,
        to: Some(first),
        secrets: None,
        basis: None,
    });
    assert!(cluster.state.releases[&cluster.state.deployments[&id].to].spec.is_protected_preview());
}
