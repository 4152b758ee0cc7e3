//! The values that tasks get for derived variables.

use super::prepare::build_source;
use super::{Cluster, bundle, deploy_command, web_spec};
use crate::command::Command;
use crate::model::{Acme, DeploymentId, InstanceId, NodeId, Redacted, Source, Spec};
use crate::nodes::assignment::{Assignment, AssignmentUpdater, assignment};

fn deriving(template: &str, url: &str) -> Spec {
    Spec {
        derived_variables: [("D".to_owned(), template.to_owned())].into(),
        variables: [("U".to_owned(), Redacted(url.to_owned()))].into(),
        ..web_spec(1)
    }
}

fn value_of(spec: Spec) -> Result<String, String> {
    let mut cluster = Cluster::new();
    cluster.try_write(deploy_command("shop", bundle('a'), spec)).map_err(|error| error.to_string())?;
    cluster.plan();
    Ok(assignment(&cluster.state, NodeId(1)).instances[&InstanceId(1)].variables["D"].0.clone())
}

fn add_domain(cluster: &mut Cluster) {
    let [project, environment, name] = ["shop", "production", "shop.example"].map(str::to_owned);
    cluster.write(Command::AddDomain { project, environment, name });
}

#[test]
fn splits_urls() {
    let parts = "${U.user}|${U.password}|${U.host}|${U.port}|${U.name}";
    for (template, url, expected) in [
        (parts, "postgres://a%20b:p%40$:w@db:6432/app?x=@/", "a b|p@$:w|db|6432|app"),
        (parts, "redis://:pw@[::1]", "|pw|::1|6379|"),
        (parts, "", "||||"),
        ("x://${U.without_scheme}", "pg://a:%40@db/b?c", "x://a:%40@db/b?c"),
        ("$${U} $$${U}", "${U}", "${U} $${U}"),
    ] {
        assert_eq!(value_of(deriving(template, url)).as_deref(), Ok(expected));
    }
}

#[test]
fn refuses_what_cannot_be_computed_unless_it_is_overridden() {
    for (template, url, expected) in [
        ("${B.host}${A}", "", "not set in production: A, B;"),
        ("${A}:${PORT}", "", "in the start command"),
        ("${TEMPS_DOMAIN}", "", "can use TEMPS_URL"),
        ("${U.host}", "pg://a:hidden/x@db", "U is not a URL"),
        ("${U.user}", "pg://hidden%00@db", "binary data"),
        ("${U}${U}", &"hidden".repeat(3_000), "32000 bytes"),
    ] {
        let mut spec = deriving(template, url);
        let reason = value_of(spec.clone()).unwrap_err();
        assert!(reason.contains(expected) && !reason.contains("hidden"), "{reason}");
        spec.variables.insert("D".to_owned(), Redacted("own".to_owned()));
        assert_eq!(value_of(spec).unwrap(), "own");
    }
}

#[test]
fn addresses_follow_domains_and_certificates_without_a_restart() {
    let mut cluster = Cluster::new();
    cluster.deploy_runnable('a', deriving("${TEMPS_URL} ${TEMPS_ORIGINS}", ""));
    cluster.advance(1_000);
    add_domain(&mut cluster);
    let (mut updater, mut tasks) = (AssignmentUpdater::new(NodeId(1)), Assignment::default());
    updater.update(&mut tasks, &cluster.state);
    let acme: Acme = serde_json::from_str(r#"{"directory": "https://ca.example/dir"}"#).unwrap();
    cluster.write(Command::SetAcme { acme: Some(acme), basis: None });
    updater.update(&mut tasks, &cluster.state);
    let task = &tasks.instances[&InstanceId(1)];
    assert_eq!(task.variables["D"].0, "https://shop.example https://shop.example,http://shop.localhost");
    assert_eq!(task.host, "shop.localhost", "the running instance may refuse the new domain");
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.write(Command::Redeploy { deployment: DeploymentId(1), no_rollback: false, basis: None });
    assert_eq!(cluster.state.deployments.len(), 2, "a restart during the watch period is no repetition");
}

#[test]
fn only_addresses_become_build_arguments() {
    let mut spec = deriving("${TEMPS_HOST}${U}", "hidden");
    spec.health.host = Some("inner:80".to_owned());
    spec.derived_variables.insert("HOSTS".to_owned(), "${TEMPS_HOSTS}".to_owned());
    let mut cluster = Cluster::with_containers();
    cluster.deploy_with(build_source('a'), spec);
    cluster.plan();
    let source = &assignment(&cluster.state, NodeId(1)).builds[&DeploymentId(1)].source;
    let expected = [("HOSTS".to_owned(), "shop.localhost,inner".to_owned())].into();
    assert!(matches!(source, Source::Build { options, .. } if options.args == expected), "{source:?}");
}
