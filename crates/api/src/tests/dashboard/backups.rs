//! Tests for the forms of backup destinations, registries and keys.

use temps_core::command::Command;
use temps_core::model::{BackupTarget, DAY};
use temps_identity::recovery::RecoverySecret;
use temps_ledger::Ledger;

use super::super::backups::{start_store, with_leader};
use super::super::cluster::Cluster;
use super::Browser;

const PAGE: &str = "/cluster";

async fn start() -> Cluster {
    let (cluster, key) = (Cluster::start(1).await, RecoverySecret::random());
    cluster
        .write(Command::SetRecoveryKey { recipient: key.recipient(), verifier: key.verifying_key() })
        .await;
    cluster
}

#[tokio::test]
async fn a_destination_is_changed_from_its_stored_values() {
    let (cluster, endpoint) = (start().await, start_store().await);
    let browser = Browser::sign_in(&cluster).await;
    let save = async |values: &[(&str, &str)]| {
        with_leader(&cluster, "offsite", Ok(()), browser.submit(PAGE, "SaveDestination", values)).await
    };
    let stored = || cluster.log.state().backup_destinations["offsite"].clone();
    let name = ("name", "offsite");
    let bucket = [name, ("shown", ""), ("to", "s3://shop/temps"), ("endpoint", &endpoint)];
    let new = [&bucket[..], &[("access_key", "writer"), ("secret_key", "CANARY-SECRET")]].concat();
    let page = save(&new).await.refused("write_only", "add “The key is write-only”").page;
    assert!(page.contains("value=\"s3://shop/temps\"") && !page.contains("CANARY"), "{page}");
    let page = save(&[name, ("to", "s3://key:CAN/ARY@shop")]).await.refused("to", "credentials").page;
    assert!(page.contains("value=\"s3://shop\"") && !page.contains("CAN/ARY"), "{page}");
    let new = [&new[..], &[("write_only", "on")]].concat();
    save(&new).await.done("The destination offsite was added. A backup was saved to offsite");
    save(&new).await.refused("name", "offsite already exists");

    let (before, untouched) = (stored(), browser.fill(PAGE, "SaveDestination", &[name]).await);
    assert_eq!([untouched.value("to"), untouched.value("every")], ["s3://shop/temps", "1d"]);
    browser.send(&untouched).await.done("Nothing was changed");
    assert_eq!((stored(), stored().interval), (before.clone(), DAY));
    save(&[name, ("every", "6")]).await.refused("every", "with its unit");
    save(&[name, ("every", "1m")]).await.refused("every", "must be 5m to");
    save(&[name, ("endpoint", "")]).await.refused("endpoint", "For AWS");
    save(&[name, ("every", "6h")]).await.done("offsite was changed");
    assert_eq!((stored().target, stored().interval, stored().is_write_only), (before.target, DAY / 4, true));
    browser.send(&untouched).await.refused("", "has been changed meanwhile");

    save(&[name, ("access_key", "writer-2")]).await.refused("secret_key", "a secret key");
    let key = [name, ("access_key", "writer-2"), ("secret_key", "other")];
    save(&key).await.asked("Replace the key of the destination offsite").done("was changed");
    let moved = save(&[name, ("to", "s3://shop/other")]).await;
    moved.asked("from s3://shop/temps to s3://shop/other").asked("is in use by").done("was changed");
    assert!(matches!(stored().target, BackupTarget::Bucket { prefix, .. } if prefix == "other"));
}

#[tokio::test]
async fn buttons_of_a_destination_report_their_results() {
    let (cluster, directory) = (start().await, tempfile::tempdir().unwrap());
    let browser = Browser::sign_in(&cluster).await;
    let submit = async |form: &str, values: &[(&str, &str)], outcome: Result<(), &str>| {
        with_leader(&cluster, values[0].1, outcome, browser.submit(PAGE, form, values)).await
    };
    let to = ("to", directory.path().to_str().unwrap());
    let [first, second] = [("name", "first"), ("name", "second")];
    for name in [first, second] {
        submit("SaveDestination", &[name, to], Ok(())).await.done("was added");
    }
    submit("BackUpNow", &[first], Err("it is full"))
        .await
        .refused("", "the backup to first failed: it is full");
    submit("BackUpNow", &[first], Ok(())).await.done("A backup was saved to first");
    browser.submit(PAGE, "MakeDefaultDestination", &[first]).await.done("first is now the default");
    let outcome = browser.submit(PAGE, "MakeDefaultDestination", &[second]).await;
    outcome.asked("second the default destination instead of first").done("second is now the default");
    let outcome = browser.submit(PAGE, "RemoveDestination", &[first]).await;
    outcome.asked("Remove the destination first").done("first was removed");
    let outcome = browser.submit(PAGE, "RemoveDestination", &[second]).await;
    outcome.asked("is in use by the cluster's settings and secrets").done("second was removed");
    assert!(cluster.log.state().backup_destinations.is_empty());
}

#[tokio::test]
async fn replacing_a_registry_login_asks_first() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let log_in = async |host: &str, user: &str| {
        browser.submit(PAGE, "SetRegistry", &[("host", host), ("user", user), ("password", "CANARY-1")]).await
    };
    assert!(!log_in("https://a b", "ann").await.refused("host", "registry").page.contains("CANARY"));
    assert!(
        log_in("docker.io", "ann")
            .await
            .done("The login of ann for docker.io was stored")
            .question
            .is_empty()
    );
    log_in("index.docker.io", "bob").await.asked("Replace the login of ann for docker.io").done("bob");
    browser.submit(PAGE, "RemoveRegistry", &[]).await.asked("the login of bob").done("was removed");
    assert!(cluster.log.state().registries.is_empty());
}

#[tokio::test]
async fn rotations_ask_first_and_refuse_an_outdated_page() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    for (form, question, result) in [
        ("RotateVolumeKey", "password of all volume backups", "a new password"),
        ("RotateCa", "Begin to replace", "A new CA was created"),
        ("FinishCaRotation", "old certificate authority", "The rotation is finished"),
    ] {
        let outdated = browser.fill(PAGE, form, &[]).await;
        browser.submit(PAGE, form, &[]).await.asked(question).done(result);
        browser.send(&outdated).await.refused("", "Nothing was changed");
    }
    let authorities = cluster.log.state().authorities.clone();
    assert!(authorities.current.is_some() && authorities.next.is_none());
}
