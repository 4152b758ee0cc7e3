//! Tests for the pages of databases.

use temps_core::databases;
use temps_core::model::Database;
use temps_core::problems::ProblemKind;
use temps_ledger::Ledger;

use super::super::cluster::{Cluster, deploy};
use super::super::problems::cluster_with;
use super::Browser;

const LIST: &str = "/databases";
const PAGE: &str = "/databases/orders";

fn stored(cluster: &Cluster, name: &str) -> Database {
    databases::find(&cluster.log.state(), name).unwrap().database.clone()
}

#[tokio::test]
async fn refusals_of_a_new_database_are_beside_their_fields() {
    let cluster = Cluster::start(1).await.with_containers().await;
    cluster.create_project("shop").await;
    let browser = Browser::sign_in(&cluster).await;
    for (field, value, message) in [
        ("name", "a b", "a b"),
        ("name", "1st", "must begin with a letter"),
        ("copies", "3", "lower “Copies” or “Memory of each copy”"),
        ("memory", "512", "needs a unit"),
        ("memory", "100M", "at least 384M"),
        ("keep_days", "0", "1 to 3650 days"),
        ("settings", "jit", "NAME=VALUE"),
        ("settings", "jit=maybe", "use on or off"),
        ("settings", "fsync=off", "cannot be set"),
    ] {
        let values = [(field, value), ("name", "orders")];
        let values = if field == "name" { &values[..1] } else { &values };
        browser.submit(LIST, "CreateDatabase", values).await.refused(field, message);
    }
    let values =
        [("name", "orders"), ("target", "shop/production"), ("pool", "on"), ("extensions", "vector")];
    let outcome = browser.submit(LIST, "CreateDatabase", &values).await;
    assert_eq!(
        outcome.done("shop (production) gets the secrets DATABASE_URL and DATABASE_URL_DIRECT").path,
        PAGE
    );
    browser.submit(LIST, "CreateDatabase", &values[..1]).await.refused("name", "already the name");
    let page = browser.get(LIST).await.text;
    assert!(page.contains("value=\"shop/preview\"") && !page.contains("value=\"orders/"), "{page}");
    let page = browser.get("/domains").await.text;
    assert!(page.contains("value=\"shop/production\"") && !page.contains("value=\"orders/"), "{page}");

    let cache = [("engine", "valkey"), ("name", "pages"), ("cache", "on"), ("target", "shop/preview")];
    browser.submit(LIST, "CreateDatabase", &cache).await.done("shop (preview) gets the secret REDIS_URL");
    browser.submit("/databases/pages", "UpdateDatabase", &[]).await.done("Nothing was changed");
}

#[tokio::test]
async fn a_link_replaces_a_value_only_after_a_question() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let cluster = cluster.with_containers().await;
    let browser = Browser::sign_in(&cluster).await;
    let target = ("target", "shop/production");
    browser.submit(LIST, "CreateDatabase", &[("name", "old"), target]).await.done("DATABASE_URL");
    browser
        .submit(LIST, "CreateDatabase", &[("name", "orders"), target])
        .await
        .refused("", "Secret for the URL: DATABASE_URL is already set");
    browser.submit(LIST, "CreateDatabase", &[("name", "orders")]).await.done("is being created");
    let remove = browser.fill(PAGE, "RemoveDatabase", &[]).await;
    let unlink_old = browser.fill("/databases/old", "UnlinkDatabase", &[]).await;

    browser.submit(PAGE, "LinkDatabase", &[]).await.refused("target", "required");
    browser
        .submit(PAGE, "LinkDatabase", &[target])
        .await
        .refused("variable", "use “Replace the current value”");
    let outcome = browser.submit(PAGE, "LinkDatabase", &[target, ("replace", "on")]).await;
    outcome
        .asked("Replace DATABASE_URL of shop / production with the URL of orders?")
        .done("gets the secret");
    browser.send(&remove).await.refused("", "orders has been linked to shop (production)");
    browser.send(&unlink_old).await.refused("", "the link of shop / production has changed");

    let outcome = browser.submit(PAGE, "UnlinkDatabase", &[]).await;
    outcome.asked("Its secret DATABASE_URL is removed.").done("shop / production was unlinked from orders.");
    let previews = [("target", "shop/preview"), ("replace", "on")];
    let outcome = browser.submit(PAGE, "LinkDatabase", &previews).await;
    outcome.refused("target", "linked to a permanent environment").refused("target", "Restore a copy");
    let outcome = browser.submit(PAGE, "RemoveDatabase", &[]).await.asked("Remove the database orders?");
    assert_eq!(outcome.done("The removal of orders has begun.").path, LIST);
}

#[tokio::test]
async fn an_update_sends_only_what_was_changed() {
    let cluster = Cluster::start(1).await.with_containers().await;
    let browser = Browser::sign_in(&cluster).await;
    let values = [("name", "orders"), ("settings", "jit=off\r\nwork_mem = 16MB"), ("keep_days", "20")];
    browser.submit(LIST, "CreateDatabase", &values).await.done("is being created");
    let untouched = browser.fill(PAGE, "UpdateDatabase", &[]).await;
    let shown = ["copies", "memory", "backups_to", "keep_days", "settings"].map(|name| untouched.value(name));
    assert_eq!(shown, ["1", "1024M", "cluster", "20", "jit=off\nwork_mem=16MB"]);
    let earlier = browser.fill(PAGE, "UpdateDatabase", &[("settings", "work_mem=16MB")]).await;

    let values = [("keep_days", "7"), ("settings", "jit=off\nwork_mem=8MB")];
    let outcome = browser.submit(PAGE, "UpdateDatabase", &values).await;
    outcome.asked("This deletes standbys or backups of orders.").done("backups kept for 7d, work_mem=8MB.");
    browser.send(&untouched).await.done("Nothing was changed");
    assert_eq!(browser.send(&earlier).await.done("has begun: the default of jit.").question, "");
    let settings = stored(&cluster, "orders").settings;
    assert_eq!((settings.keep_days, settings.parameters), (7, [("work_mem".into(), "8MB".into())].into()));
    browser.submit(PAGE, "UpdateDatabase", &[("keep_days", "")]).await.refused("keep_days", "Enter a number");
}

#[tokio::test]
async fn a_time_to_restore_to_is_in_the_chosen_zone() {
    let cluster = cluster_with(ProblemKind::DatabaseAtRisk).await;
    let browser = Browser::sign_in(&cluster).await;
    let restore = async |time: &str, zone: &str| {
        browser
            .submit(PAGE, "RestoreDatabase", &[("name", "copy"), ("time", time), ("time_zone", zone)])
            .await
    };
    let outcome = restore("2020-12-17T22:05", "Asia/Tokyo").await;
    let outcome = outcome.asked("as of 2020-12-17 22:05:00 in Asia/Tokyo (2020-12-17 13:05:00 UTC)");
    outcome.refused("time", "before the oldest backup");
    restore("2026-10-25T02:30:00", "Europe/Berlin").await.refused("time", "daylight saving time");
    restore("2026-12-17T14:05:00+01:00", "UTC").await.refused("time", "Enter a date and a time");
    restore("2026-12-17T14:05:00", "Europe/Atlantis").await.refused("time_zone", "Enter the time in UTC");

    let second = jiff::Timestamp::now().as_second() + 1;
    let local = jiff::Timestamp::from_second(second).unwrap().in_tz("Asia/Tokyo").unwrap();
    restore(&local.strftime("%FT%T").to_string(), "Asia/Tokyo")
        .await
        .done("copy is being restored from orders");
    assert_eq!(stored(&cluster, "copy").origin.unwrap().target, Some(second.unsigned_abs() * 1_000));
    browser.submit(PAGE, "BackUpDatabase", &[]).await.done("A backup of orders and its restore test");
}
