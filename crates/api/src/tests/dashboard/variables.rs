//! Tests for the tab of variables and secrets.

use temps_core::model::Phase;

use super::Browser;
use super::environment::{finish, start, stored};
use super::forms::PageForm;
use super::text::{assert_contains, assert_not_contains};

const PAGE: &str = "/projects/shop/production/variables";

#[tokio::test]
async fn a_refused_secret_is_never_shown() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    for (name, file, base64, field, message) in [
        ("stripe-key", "", "", "name", "only letters"),
        ("a/b", "on", "", "name", "a/b"),
        ("key.p12", "on", "on", "value", "is not Base64"),
        ("KEY", "", "on", "base64", "only for files"),
        ("TEMPS_NODE", "", "", "name", "is reserved"),
    ] {
        let values = [("name", name), ("value", "CANARY-1"), ("file", file), ("base64", base64)];
        let page = browser.submit(PAGE, "SetSecret", &values).await.refused(field, message).page;
        assert_not_contains(&page, &["CANARY"]);
        assert_eq!(PageForm::find(&page, "data-form=\"SetSecret\"", &[]).value("name"), name);
    }
    let values = [("name", "NOT GOOD"), ("value", "<one>\ntwo")];
    let page = browser.submit(PAGE, "SetVariable", &values).await.refused("name", "only letters").page;
    assert_eq!(PageForm::find(&page, "data-form=\"SetVariable\"", &[]).value("value"), values[1].1);
    browser.submit(PAGE, "SetVariable", &[("name", "TEMPS_RELEASE")]).await.refused("name", "is reserved");
}

#[tokio::test]
async fn whatever_replaces_a_value_asks_first() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let set = async |form, value| browser.submit(PAGE, form, &[("name", "KEY"), ("value", value)]).await;
    assert_eq!(set("SetVariable", "1").await.done("The variable KEY was set").question, "");
    set("SetVariable", "").await.asked("variable KEY in shop / production with an empty one?");
    let replaced = set("SetSecret", "CANARY-1").await.asked("The variable is deleted.").done("was set");
    assert_not_contains(&replaced.question, &["CANARY"]);
    set("SetVariable", "2").await.refused("name", "KEY is a secret. Replace it under");
    set("SetSecret", "CANARY-2").await.asked("Replace the secret KEY").asked("It was set by anna");
    assert_eq!(stored(&cluster).secrets["KEY"].value.0, "CANARY-2");
    browser.submit(PAGE, "ErasePreviousValues", &[]).await.asked("The newest value has not been deployed.");

    let mut outdated = browser.fill(PAGE, "RemoveSecret", &[]).await;
    outdated.fields.insert(0, ("set_ms".to_owned(), "1".to_owned()));
    browser.send(&outdated).await.refused("", "anna has set a new value of KEY");
    let port = browser.submit(PAGE, "SetVariable", &[("name", "PORT"), ("value", "1")]).await;
    assert_contains(
        &port.asked("no effect on the process that serves HTTP").page,
        &["Temps sets PORT itself"],
    );
}

#[tokio::test]
async fn pending_changes_are_marked_and_can_be_withdrawn_or_applied() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let set = async |form, name, value| browser.submit(PAGE, form, &[("name", name), ("value", value)]).await;
    set("SetVariable", "LEVEL", "1").await.done("takes effect with the next deployment");
    let page = set("SetSecret", "KEY", "CANARY-1").await.page;
    assert_contains(&page, &["2 pending changes", "LEVEL</code> <span class=\"tag warn\">pending"]);
    finish(&cluster, "v2", Phase::Succeeded).await;
    assert_not_contains(&browser.get(PAGE).await.text, &["pending", "Withdraw"]);

    assert_contains(&set("SetSecret", "KEY", "CANARY-2").await.page, &["1 pending change."]);
    browser.submit(PAGE, "WithdrawSecret", &[]).await.asked("The new value is lost.").done("was withdrawn");
    let page = browser.submit(PAGE, "RemoveSecret", &[]).await.asked("you can withdraw it").page;
    assert_contains(&page, &["KEY</code> <span class=\"tag warn\">removal pending"]);
    let page = browser.submit(PAGE, "WithdrawRemoval", &[("name", "KEY")]).await.done("KEY is a secret").page;
    assert_not_contains(&page, &["pending", "CANARY"]);
    assert_eq!(stored(&cluster).secrets["KEY"].value.0, "CANARY-1");

    browser.submit(PAGE, "RemoveVariable", &[]).await.asked("Remove the variable LEVEL").done("was removed");
    browser.submit(PAGE, "Restart", &[]).await.asked("LEVEL (removed)");
    assert_not_contains(&browser.get(PAGE).await.text, &["pending"]);
}
