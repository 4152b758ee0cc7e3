use serde_json::{Value, json};

use super::{Declared, check_new, check_request};
use crate::apply::apply;
use crate::command::{Command, Entry, LOG_FORMAT};
use crate::model::{ClusterState, EnvironmentId};
use crate::version::FORMAT_0_17;

/// A cluster with the projects shop and blog. The token `ci` deploys only blog.
fn cluster() -> ClusterState {
    let mut state = ClusterState::default();
    for command in [
        json!({ "found": { "domain": "localhost", "token_hash": "aa" } }),
        json!({ "create_environment": { "project": "shop", "environment": "production" } }),
        json!({ "create_environment": { "project": "shop", "environment": "staging" } }),
        json!({ "create_environment": { "project": "shop", "environment": "review-7" } }),
        json!({ "create_project": { "name": "blog" } }),
        json!({ "create_token": { "name": "ci", "hash": "bb", "role": { "blog": "deployer" } } }),
    ] {
        write(&mut state, LOG_FORMAT, command).unwrap();
    }
    state
}

fn parse(command: Value) -> Command {
    serde_json::from_value(command).unwrap()
}

fn write(state: &mut ClusterState, version: u16, command: Value) -> Result<(), String> {
    let entry = Entry {
        version,
        clock: 1,
        wall_time: 1,
        key: None,
        actor: "admin".to_owned(),
        command: parse(command),
    };
    let index = state.index + 1;
    apply(state, index, &entry).result().map(drop).map_err(|rejection| rejection.to_string())
}

fn environment_commands(project: &str, environment: &str) -> [Value; 4] {
    let secret = json!({ "KEY": { "value": "secret", "form": "variable" } });
    [
        json!({ "set_variables": { "project": project, "environment": environment, "set": { "A": "1" }, "remove": [] } }),
        json!({ "set_secrets": { "project": project, "environment": environment, "set": secret, "remove": [] } }),
        json!({ "set_settings": { "project": project, "environment": environment, "set": {}, "unset": ["health.path"] } }),
        json!({ "add_domain": { "project": project, "environment": environment, "name": "www.example.com" } }),
    ]
}

fn add_user(project: &str) -> Value {
    let code = json!({ "hash": "cc", "ttl": 60_000 });
    json!({ "access": { "add_person": { "name": "ann", "grant": { project: "viewer" }, "code": code } } })
}

fn all_commands(project: &str, environment: &str) -> impl Iterator<Item = Value> {
    environment_commands(project, environment).into_iter().chain([
        add_user(project),
        json!({ "create_token": { "name": "new", "hash": "dd", "role": { project: "viewer" } } }),
        json!({ "add_channel": {
            "name": "hook", "receiver": { "type": "webhook", "host": "example.com" }, "secret": "{}", "root": null,
            "projects": [project], "topics": [], "allow_private": false,
        } }),
        json!({ "repositories": { "connect": {
            "project": project, "forge": "git", "url": "https://example.com/shop", "directory": "", "secret": "{}",
            "root": null, "allow_private": false,
        } } }),
    ])
}

fn assert_refused(mut state: ClusterState, command: &Value, expected: &str) {
    let counts = (state.projects.len(), state.environments.len());
    assert_eq!(write(&mut state, LOG_FORMAT, command.clone()), Err(expected.to_owned()), "{command}");
    assert_eq!((state.projects.len(), state.environments.len()), counts, "{command}");
}

#[test]
fn other_commands_need_names_that_exist() {
    for command in all_commands("shopp", "production") {
        let expected = r#"there is no project "shopp"; did you mean "shop"? To create it instead, run `temps projects create shopp`"#;
        assert_refused(cluster(), &command, expected);
    }
    for command in environment_commands("shop", "producton") {
        let expected = r#"there is no environment "producton" in project "shop"; did you mean "production"? To create it instead, run `temps projects create shop -e producton`"#;
        assert_refused(cluster(), &command, expected);
    }
    for command in environment_commands("shop", "qa") {
        let expected = r#"there is no environment "qa" in project "shop"; to create it, run `temps projects create shop -e qa`"#;
        assert_refused(cluster(), &command, expected);
    }
    for (project, environment) in [("shop", "staging"), ("blog", "production"), ("blog", "preview")] {
        for command in all_commands(project, environment) {
            assert_eq!(write(&mut cluster(), LOG_FORMAT, command.clone()), Ok(()), "{command}");
        }
    }
}

#[test]
fn a_removal_that_comes_first_wins() {
    let mut state = cluster();
    for project in ["shop", "blog"] {
        let removal = json!({ "lifecycle": { "remove": { "project": project, "environment": null } } });
        write(&mut state, LOG_FORMAT, removal).unwrap();
    }
    assert!(state.environments.contains_key(&EnvironmentId(1)), "shop is not removed yet");
    for command in all_commands("shop", "preview") {
        assert_refused(state.clone(), &command, "project shop is being removed");
    }
    for command in all_commands("blog", "production") {
        let expected = r#"there is no project "blog"; to create it, run `temps projects create blog`"#;
        assert_refused(state.clone(), &command, expected);
    }
}

#[test]
fn a_grant_keeps_a_project_that_an_older_version_removed() {
    let mut state = cluster();
    write(&mut state, LOG_FORMAT, add_user("blog")).unwrap();
    write(&mut state, FORMAT_0_17, json!({ "lifecycle": { "remove": { "project": "blog" } } })).unwrap();
    let update = |added: &str| json!({ "access": { "set_person": { "person": 1, "grant": { "blog": "viewer", added: "viewer" } } } });
    assert!(write(&mut state, LOG_FORMAT, update("shpo")).unwrap_err().contains(r#"did you mean "shop"?"#));
    assert_eq!(write(&mut state, LOG_FORMAT, update("shop")), Ok(()));
}

#[test]
fn entries_of_older_formats_still_create() {
    let (mut state, [command, ..]) = (cluster(), environment_commands("shopp", "qa"));
    assert!(check_request(&state, "admin", &parse(command.clone())).is_err());
    write(&mut state, FORMAT_0_17, command).unwrap();
    assert!(state.environment("shopp", "qa").is_some());
}

#[test]
fn suggests_only_projects_that_the_actor_may_see() {
    let refusal = |actor: &str, project: &str| {
        let [command, ..] = environment_commands(project, "production");
        check_request(&cluster(), actor, &parse(command)).unwrap_err().to_string()
    };
    assert!(refusal("ci", "blgo").contains(r#"did you mean "blog"?"#));
    assert!(!refusal("ci", "shopp").contains("did you mean"));
    assert!(!refusal("revoked", "shopp").contains("did you mean"));
    assert_eq!(check_new(&cluster(), "ci", ("shopp", Some("production")), &Declared::default()), Ok(()));
}

#[test]
fn production_is_not_created_beside_prod() {
    let mut state = cluster();
    write(
        &mut state,
        LOG_FORMAT,
        json!({ "create_environment": { "project": "blog", "environment": "prod" } }),
    )
    .unwrap();
    let [command, ..] = environment_commands("blog", "production");
    let refusal = check_request(&state, "admin", &parse(command)).unwrap_err().to_string();
    assert!(refusal.contains(r#"did you mean "prod"?"#), "{refusal}");
    let declared = Declared { project: None, environments: ["prod".to_owned()].into() };
    assert_eq!(check_new(&state, "admin", ("blog", Some("prod")), &declared), Ok(()));
}

#[test]
fn a_deployment_creates_anything_but_a_near_miss() {
    // The target, the project and the environments in temps.toml, and the refusal.
    for (target, file, expected) in [
        ("shop/review-8", "shop", None),
        ("shop/review", "shop", None),
        ("shop/qa", "shop production preview staging demo", None),
        ("shop-eu/production", "shop", None),
        ("wiki/staging", "wiki staging", None),
        ("test/production", "", None),
        ("staging/production", "staging", None),
        ("shop/stagin", "", Some(r#"environment "stagin" in project "shop"; did you mean "staging"?"#)),
        ("blog/stagin", "blog staging", Some(r#"did you mean "staging"?"#)),
        ("wiki/prod", "wiki", Some(r#"did you mean "production"?"#)),
        ("shopp/production", "", Some(r#"project "shopp"; did you mean "shop"?"#)),
        ("shopp/production", "shopp", Some(r#"did you mean "shop"?"#)),
        ("wikki/production", "wiki", Some(r#"did you mean "wiki"?"#)),
        ("staging/production", "", Some("did you mean the environment, `-e staging`?")),
        ("prod/production", "blog", Some("`-e production`")),
        ("dev/production", "blog", Some("`-e development`")),
        ("demo/production", "blog demo", Some("`-e demo`")),
        ("review-7/production", "shop", Some("`-e review-7`")),
        (
            "wiki/production",
            "wiki prod",
            Some(r#""prod" in project "wiki", but temps.toml names it; did you mean "production"?"#),
        ),
        ("shop/staging", "shop stage", Some(r#"temps.toml names it; did you mean "staging"?"#)),
        ("shop", "shop previews", Some(r#"temps.toml names it; did you mean "preview"?"#)),
        ("shop", "shop preview", None),
    ] {
        let mut names = file.split_whitespace().map(str::to_owned);
        let declared = Declared { project: names.next(), environments: names.collect() };
        let (project, environment) = target.split_once('/').map_or((target, None), |(p, e)| (p, Some(e)));
        let refusal =
            check_new(&cluster(), "admin", (project, environment), &declared).err().map(|e| e.to_string());
        let is_expected = match (&refusal, expected) {
            (Some(refusal), Some(expected)) => refusal.contains(expected),
            (refusal, expected) => refusal.is_none() && expected.is_none(),
        };
        assert!(is_expected, "{target} with {file:?}: {refusal:?}");
    }
}
