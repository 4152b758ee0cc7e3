//! The pages of people, tokens and the audit log.

use temps_core::command::{Command, NewToken};
use temps_core::model::Role;
use temps_ledger::{Ledger, Proposal};
use temps_wire::proto::RemovePersonRequest;

use super::super::cluster::{Cluster, deploy};
use super::Browser;
use super::forms::PageForm;

const BOB: &str = "/access/bob";

#[track_caller]
fn assert_contains(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(page.contains(text), "{text:?} is not in {page}");
    }
}

async fn with_projects(names: &[&str]) -> Cluster {
    let cluster = Cluster::start(1).await;
    for name in names {
        cluster.create_project(name).await;
    }
    cluster
}

async fn add_bob(browser: &Browser<'_>) -> String {
    let fields =
        [("name", "bob"), ("role", "projects"), ("projects.shop", "deployer"), ("projects.blog", "viewer")];
    let added = browser.submit("/access", "AddPerson", &fields).await;
    let title = "One-time code for bob (viewer in blog, deployer in shop) to set a password, valid for 24h";
    assert_contains(&added.page, &[title]);
    added.secret()
}

async fn write_as(cluster: &Cluster, actor: &str, command: Command) {
    let proposal = Proposal { key: None, actor: actor.to_owned(), command };
    cluster.nodes[0].ledger.propose(proposal).await.unwrap().result().unwrap();
}

#[tokio::test]
async fn roles_start_as_stored_and_only_changes_are_sent() {
    let cluster = with_projects(&["shop", "blog", "mail"]).await;
    let browser = Browser::sign_in(&cluster).await;
    add_bob(&browser).await;
    let change = async |fields: &[(&str, &str)]| browser.submit(BOB, "ChangeRoles", fields).await;
    let untouched = browser.fill(BOB, "ChangeRoles", &[]).await;
    let shown = ["role", "projects.shop", "projects.blog", "projects.mail"].map(|name| untouched.value(name));
    assert_eq!(shown, ["projects", "deployer", "viewer", ""]);

    // Pages that were loaded before a colleague's change do not undo it.
    let earlier = browser.fill(BOB, "ChangeRoles", &[("projects.blog", "")]).await;
    change(&[("projects.shop", "admin")])
        .await
        .asked("They become admin in shop, and keep their other roles.")
        .done("admin in shop.");
    browser.send(&untouched).await.done("Nothing was changed");
    browser.send(&earlier).await.asked("They lose access to blog.").done("bob is now admin in shop.");

    change(&[("projects.shop", "")]).await.refused("role", "at least one");
    change(&[("role", "admin"), ("projects.mail", "viewer")]).await.refused("role", "not both");
    change(&[("projects.mail", "king")]).await.refused("projects.mail", "Choose a role");
    let earlier = browser.fill(BOB, "ChangeRoles", &[("projects.mail", "viewer")]).await;
    change(&[("role", "viewer")]).await.asked("viewer in the whole cluster").done("bob is now viewer.");
    browser.send(&earlier).await.refused("", "bob has become viewer");
    change(&[("role", "projects")]).await.refused("role", "at least one");
    let limited = change(&[("role", "projects"), ("projects.mail", "admin")]).await;
    limited.asked("lose access to everything else").done("bob is now admin in mail.");

    let own = browser.submit("/access/anna", "ChangeRoles", &[("role", "viewer")]).await;
    assert_eq!(own.done("anna is now viewer.").path, "/");
}

#[tokio::test]
async fn people_and_tokens_get_only_existing_projects() {
    let cluster = with_projects(&["shop"]).await;
    let browser = Browser::sign_in(&cluster).await;
    for form in ["AddPerson", "CreateToken"] {
        let submit = async |fields: &[(&str, &str)]| browser.submit("/access", form, fields).await;
        submit(&[("name", "bob")]).await.refused("role", "required");
        submit(&[("name", "bob"), ("role", "projects")]).await.refused("role", "at least one");
        let both = [("name", "bob"), ("role", "admin"), ("projects.shop", "viewer")];
        submit(&both).await.refused("role", "not both");
        submit(&[("name", "anna"), ("role", "admin")]).await.refused("name", "already exists");
        submit(&[("name", "A b"), ("role", "admin")]).await.refused("name", "lower-case");
        for (time, problem) in
            [("0d", "greater than zero"), ("4000d", "up to 3650d"), ("soon", "not a duration")]
        {
            submit(&[("name", "bob"), ("role", "admin"), ("valid_for", time)])
                .await
                .refused("valid_for", problem);
        }
        let mut unknown = browser.fill("/access", form, &[("name", "bob"), ("role", "projects")]).await;
        unknown.fields.push(("projects.all".to_owned(), "viewer".to_owned()));
        browser.send(&unknown).await.refused("", "no project");
    }
    let fields = [("name", "bob"), ("role", "admin"), ("valid_for", "31d")];
    browser.submit("/access", "AddPerson", &fields).await.refused("valid_for", "at most 30 days");
}

#[tokio::test]
async fn a_person_is_disabled_enabled_and_reset() {
    let cluster = with_projects(&["shop", "blog"]).await;
    let browser = Browser::sign_in(&cluster).await;
    let bob = Browser::with_code(&cluster, &add_bob(&browser).await, "").await;
    assert_eq!(bob.get("/access/anna").await.status, 403);
    let disabled =
        browser.submit(BOB, "DisablePerson", &[]).await.asked("Disable bob?").done("bob was disabled");
    assert_contains(&disabled.page, &["disabled</span>"]);
    assert_eq!(bob.get("/").await.status, 303);
    browser.submit(BOB, "EnablePerson", &[]).await.done("bob was enabled");
    let reset = browser.submit(BOB, "ResetPassword", &[]).await.asked("Reset the password of bob?");
    Browser::with_code(&cluster, &reset.secret(), "").await;
    assert!(!browser.get("/access/anna").await.text.contains("ResetPassword"));

    // A button does not act on a later person of the same name.
    let earlier = browser.fill(BOB, "RemovePerson", &[]).await;
    browser.submit(BOB, "RemovePerson", &[]).await.done("bob was removed");
    add_bob(&browser).await;
    browser.send(&earlier).await.refused("", "the account of bob was removed");

    browser.submit("/access", "RevokeToken", &[("name", "admin")]).await.done("was revoked");
    let last_admin = browser.submit("/access/anna", "RemovePerson", &[]).await.asked("your own account");
    last_admin.refused("", "or create an admin token that never expires.");
}

#[tokio::test]
async fn removing_a_user_names_their_tokens() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    for name in ["bob", "eve"] {
        browser.submit("/access", "AddPerson", &[("name", name), ("role", "admin")]).await.secret();
    }
    for (actor, name, ttl) in [
        ("bob from 192.0.2.7", "laptop", None),
        ("laptop", "brief", Some(1)),
        ("brief", "ci", None),
        ("eve", "phone", None),
        ("admin", "ops", None),
    ] {
        let token = NewToken { name: name.to_owned(), hash: name.to_owned(), grant: Role::Admin.into(), ttl };
        write_as(&cluster, actor, Command::CreateToken(token)).await;
    }
    cluster.nodes[0].ledger.advance_clock(10);
    browser.submit("/access", "CreateToken", &[("name", "mine"), ("role", "viewer")]).await.secret();
    let removed = browser.submit(BOB, "RemovePerson", &[]).await.asked("Remove bob?");
    let removed = removed.done("still work: laptop, ci.").done("no known creator: admin, ops.");
    assert_contains(&removed.page, &["creator: bob"]);

    // A retry gets the same response, although the user is gone.
    let client = cluster.client();
    for _ in 0..2 {
        let call = client.call_with_key("remove-eve", |mut api| async move {
            api.remove_person(RemovePersonRequest { person: "u3".to_owned() }).await
        });
        let response = call.await.unwrap();
        assert!(response.tokens.iter().map(|token| &token.name).eq(["phone"]), "{response:?}");
        assert_eq!(response.tokens_without_creator.len(), 2);
    }
}

#[tokio::test]
async fn shows_account_status_and_token_expiry() {
    let cluster = with_projects(&["shop"]).await;
    let browser = Browser::sign_in(&cluster).await;
    for (name, time) in [("bob", "1ms"), ("eve", "2h")] {
        let fields = [("name", name), ("role", "viewer"), ("valid_for", time)];
        browser.submit("/access", "AddPerson", &fields).await.secret();
    }
    let fields = [("name", "ci"), ("role", "projects"), ("projects.shop", "deployer"), ("valid_for", "12h")];
    let created = browser.submit("/access", "CreateToken", &fields).await;
    assert_contains(&created.page, &["Token ci (deployer in shop), valid for 12h"]);
    assert!(!browser.get(&created.path).await.text.contains(&created.secret()), "a reload shows the token");
    cluster.nodes[0].ledger.advance_clock(10);
    let page = browser.get("/access").await.text;
    assert_contains(
        &page,
        &["code expired</span>", "must set a password within 1h59m</span>", "active</span>"],
    );
    assert_contains(&page, &["deployer in shop", "expires in 11h59m", "never expires</small>"]);
    assert_eq!(page.matches("name=\"projects.shop\"").count(), 2, "the list has no fields for each person");
}

#[tokio::test]
async fn revokes_the_chosen_token_even_if_another_is_named_like_its_id() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let create = async |name: &str| {
        browser.submit("/access", "CreateToken", &[("name", name), ("role", "viewer")]).await.secret()
    };
    create("ci").await;
    let id = cluster.log.state().tokens.keys().next_back().unwrap().to_string();
    create(&id).await;
    let revoked = browser.submit("/access", "RevokeToken", &[("id", &id)]).await;
    revoked.asked("Revoke the token ci (viewer)?").done("The token ci was revoked.");
    assert!(cluster.log.state().tokens.values().map(|token| &token.name).eq(["admin", &id]));
}

#[tokio::test]
async fn audit_page_offers_the_names_in_the_log_and_paginates() {
    let cluster = Cluster::start(1).await;
    deploy(&cluster.client(), "v1").await;
    let browser = Browser::sign_in(&cluster).await;
    for name in ["blog", "mail"] {
        write_as(&cluster, "anna", Command::CreateProject { name: name.to_owned() }).await;
    }
    let get = async |path: &str| browser.get(path).await.text;
    let page = get("/audit").await;
    assert_contains(&page, &[">token admin</td>", ">person anna</td>", ">project create</td>"]);
    assert!(page.find(">mail</td>").unwrap() < page.find(">blog</td>").unwrap(), "newest first: {page}");

    let filtered = get("/audit?project=&by=anna&since=3h&limit=").await;
    assert_contains(&filtered, &["4 shown.", "<option value=\"admin\">", "<option value=\"shop\">"]);
    assert!(!filtered.contains("token admin") && !filtered.contains("Older"), "{filtered}");
    let filters = PageForm::find(&filtered, "action=\"/audit\"", &[]);
    assert_eq!(["project", "by", "since"].map(|name| filters.value(name)), ["", "anna", "3h"]);
    assert!(!get("/audit?project=shop").await.contains(">blog</td>"));

    let newest = get("/audit?by=anna&limit=1").await;
    assert!(newest.contains(">mail</td>") && !newest.contains(">blog</td>"), "{newest}");
    let older_link = newest.split("<a href=\"").find(|part| part.starts_with("/audit?")).unwrap();
    let older = get(&older_link.split('"').next().unwrap().replace("&#38;", "&")).await;
    assert_contains(&older, &[">blog</td>", "<a href=\"/audit\">Newest</a>"]);
    assert!(!older.contains(">mail</td>"), "{older}");
    for (query, problem) in [("since=soon", "soon"), ("limit=0", "1 to 1000"), ("limit=1001", "1 to 1000")] {
        let response = browser.get(&format!("/audit?{query}")).await;
        assert_eq!(response.status, 400, "{query}");
        assert_contains(&response.text, &[problem]);
    }
}
