//! Tests for required secrets, retiring old secret values, and CA rotation.

use std::collections::BTreeMap;

use super::{Cluster, deploy, rollback, spec};
use crate::command::{CaRotation, Command, NewSecret, SecretsChange};
use crate::model::{DeploymentId, Redacted, SecretForm, Spec};

fn set_secrets(set: &[(&str, &str)], retire: &[&str]) -> Command {
    let to_entry = |(name, value): &(&str, &str)| {
        let form = if name.contains('.') { SecretForm::File } else { SecretForm::Variable };
        ((*name).to_owned(), NewSecret { value: Redacted((*value).to_owned()), form })
    };
    Command::SetSecrets(SecretsChange {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: set.iter().map(to_entry).collect(),
        remove: Vec::new(),
        retire: retire.iter().map(|name| (*name).to_owned()).collect(),
        withdraw: [].into(),
    })
}

fn spec_requiring(names: &[&str]) -> Spec {
    Spec { secrets: names.iter().map(|name| (*name).to_owned()).collect(), ..spec() }
}

/// Returns the variables and secret files that a deployment passes to its instances.
fn provided_values(cluster: &Cluster, deployment: DeploymentId) -> BTreeMap<String, String> {
    let release = &cluster.state.releases[&cluster.state.deployments[&deployment].to];
    let values = release.variables.iter().chain(&release.files);
    values.map(|(name, value)| (name.clone(), value.0.clone())).collect()
}

#[test]
fn rejects_deployment_with_missing_secret() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    let error = cluster.write_err(deploy('a', spec_requiring(&["PASSWORD", "tls.key"])));
    assert!(error.contains("PASSWORD, tls.key") && error.contains("temps secrets set PASSWORD"), "{error}");
    cluster.write_ok(set_secrets(&[("PASSWORD", "one")], &[]));
    let error = cluster.write_err(deploy('a', spec_requiring(&["PASSWORD", "tls.key"])));
    assert!(error.contains(": tls.key;"), "{error}");
    cluster.write_ok(set_secrets(&[("tls.key", "key")], &[]));
    let id = cluster.succeed(deploy('a', spec_requiring(&["PASSWORD", "tls.key"])));
    assert_eq!(provided_values(&cluster, id)["tls.key"], "key");
    assert!(cluster.write_err(deploy('a', spec_requiring(&["../key"]))).contains("invalid secret name"));
}

#[test]
fn rollbacks_use_old_secret_value_until_it_is_retired() {
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(set_secrets(&[("PASSWORD", "one"), ("tls.key", "k1")], &[]));
    let first_id = cluster.succeed(deploy('a', spec()));
    cluster.write_ok(set_secrets(&[("PASSWORD", "two"), ("tls.key", "k2")], &[]));
    cluster.succeed(deploy('b', spec()));
    assert_eq!(provided_values(&cluster, first_id)["PASSWORD"], "one", "a rollback keeps the original value");

    assert!(cluster.write_err(set_secrets(&[], &["OTHER"])).contains("OTHER"));
    cluster.write_ok(set_secrets(&[], &["PASSWORD"]));
    let values = provided_values(&cluster, first_id);
    assert_eq!((values["PASSWORD"].as_str(), values["tls.key"].as_str()), ("two", "k1"));
    let rollback_id = cluster.succeed(rollback(Some(first_id.0)));
    assert_eq!(provided_values(&cluster, rollback_id)["PASSWORD"], "two");
    cluster.write_ok(set_secrets(&[("tls.key", "k3")], &["tls.key"]));
    assert!(
        !format!("{:?}", serde_json::to_string(&cluster.state)).contains("k1"),
        "the retired value is erased"
    );
}

#[test]
fn removal_is_withdrawn_while_the_live_release_has_the_secret() {
    let Command::SetSecrets(empty) = set_secrets(&[], &[]) else { unreachable!() };
    let names = || vec!["KEY".to_owned(), "tls.key".to_owned()];
    let remove = || Command::SetSecrets(SecretsChange { remove: names(), ..empty.clone() });
    let withdraw = || Command::SetSecrets(SecretsChange { withdraw: names(), ..empty.clone() });
    let secrets = |cluster: &Cluster| -> Vec<_> {
        let environment = cluster.state.environment("shop", "production").unwrap();
        environment.secrets.values().map(|secret| (secret.value.0.clone(), secret.form)).collect()
    };
    let mut cluster = Cluster::new();
    cluster.create_projects(&["shop"]);
    cluster.write_ok(set_secrets(&[("KEY", "one"), ("tls.key", "two")], &[]));
    cluster.succeed(deploy('a', spec()));
    let before = secrets(&cluster);
    cluster.write_ok(remove());
    cluster.write_ok(withdraw());
    assert_eq!(secrets(&cluster), before);
    cluster.write_ok(remove());
    cluster.succeed(deploy('b', spec()));
    assert!(cluster.write_err(withdraw()).contains("KEY"));
}

#[test]
fn preview_that_withdraws_its_own_secret_inherits_again() {
    let change = |environment: &str, set: &[(&str, &str)], withdraw: Vec<String>| {
        let Command::SetSecrets(change) = set_secrets(set, &[]) else { unreachable!() };
        Command::SetSecrets(SecretsChange { environment: environment.to_owned(), withdraw, ..change })
    };
    let mut cluster = Cluster::new();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(change("preview", &[("KEY", "shared")], vec![]));
    cluster.succeed(super::previews::deploy_preview("x", None));
    cluster.write_ok(change("x", &[("KEY", "own")], vec![]));
    cluster.write_ok(change("x", &[], vec!["KEY".to_owned()]));
    assert!(cluster.state.environment("shop", "x").unwrap().secrets.is_empty());
}

#[test]
fn ca_is_rotated_in_two_steps() {
    let mut cluster = Cluster::new();
    let begin_rotation = |name: &str| {
        let (certificate, key) = (name.to_owned(), Redacted("sealed".to_owned()));
        Command::RotateCa(CaRotation::Begin { certificate, key })
    };
    let finish = || Command::RotateCa(CaRotation::Finish);
    let current_and_next = |cluster: &Cluster| {
        let authorities = &cluster.state.authorities;
        (
            authorities.current.as_ref().map(|ca| ca.certificate.clone()),
            authorities.next.as_ref().map(|ca| ca.certificate.clone()),
        )
    };
    assert!(cluster.write_err(finish()).contains("start one with"));
    assert!(cluster.state.authorities.is_first());
    cluster.write_ok(begin_rotation("second"));
    assert!(cluster.write_err(begin_rotation("third")).contains("--finish"));
    assert_eq!(current_and_next(&cluster), (None, Some("second".to_owned())));
    cluster.write_ok(finish());
    cluster.write_ok(begin_rotation("third"));
    assert_eq!(current_and_next(&cluster), (Some("second".to_owned()), Some("third".to_owned())));
}

#[test]
fn debug_output_redacts_variables() {
    let mut secret_spec = spec();
    secret_spec.variables.insert("KEY".to_owned(), Redacted("CANARY-7f3a91".to_owned()));
    let mut cluster = Cluster::new();
    let command = deploy('a', secret_spec);
    assert!(!format!("{command:?}").contains("CANARY"));
    cluster.write_ok(command);
    assert!(!format!("{:#?}", cluster.state).contains("CANARY"));
}
