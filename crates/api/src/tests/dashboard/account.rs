//! Signing in and out, and the user's own account.

use temps_ledger::{Ledger, wall_clock};
use totp_rs::{Builder, Secret};

use super::super::cluster::Cluster;
use super::super::http::TestResponse;
use super::super::timers::without_timers;
use super::forms::PageForm;
use super::{Browser, header};

const PASSWORD: &str = "correct horse battery";
const NEW_PASSWORD: &str = " a longer new passphrase ";

fn anonymous(cluster: &Cluster) -> Browser<'_> {
    Browser { cluster, cookie: String::new() }
}

fn signed_in_by<'a>(cluster: &'a Cluster, response: &TestResponse) -> Browser<'a> {
    assert_eq!(response.status, 303, "{}", response.text);
    Browser { cluster, cookie: header(&response.headers, "set-cookie").split(';').next().unwrap().to_owned() }
}

async fn enter_password(cluster: &Cluster, password: &str) -> TestResponse {
    let browser = anonymous(cluster);
    browser
        .press(&browser.fill("/sign-in", "SignIn", &[("name", "anna"), ("password", password)]).await)
        .await
}

fn app_code(key: &str, seconds_ahead: u64) -> String {
    let app = Builder::new().with_secret(Secret::try_from_base32(key).unwrap()).build().unwrap();
    app.generate(wall_clock() / 1_000 + seconds_ahead).to_string()
}

fn password_fields<'a>(current: &'a str, new: &'a str) -> Vec<(&'static str, &'a str)> {
    vec![("password", current), ("new_password", new), ("again", new)]
}

#[tokio::test]
async fn refused_forms_without_a_session_keep_the_name_and_no_secret() {
    let cluster = Cluster::start(1).await;
    let admin = Browser::sign_in(&cluster).await;
    let code = admin.submit("/access", "AddPerson", &[("name", "bob"), ("role", "viewer")]).await.secret();
    let browser = anonymous(&cluster);
    let refused =
        browser.submit("/sign-in?next=/nodes", "SignIn", &[("name", "anna"), ("password", "password")]);
    let page = refused.await.refused("", "the user name or password is wrong").page;
    let form = PageForm::find(&page, "data-form=\"SignIn\"", &[]);
    assert_eq!(["name", "password", "next"].map(|name| form.value(name)), ["anna", "", "/nodes"]);
    let corrected = PageForm::find(&page, "data-form=\"SignIn\"", &[("password", PASSWORD)]);
    assert_eq!(browser.send(&corrected).await.path, "/nodes");

    for (typed_code, name, password, again, field, problem) in [
        (&*code, "", PASSWORD, NEW_PASSWORD, "again", "do not match"),
        (&code, "", "short", "short", "password", "at least 12"),
        (&code, "eve", PASSWORD, PASSWORD, "name", "different user name"),
        (&code[..code.len() - 3], "", PASSWORD, PASSWORD, "code", "code"),
    ] {
        let fields = [("code", typed_code), ("name", name), ("password", password), ("again", again)];
        let page = browser.submit("/code", "RedeemCode", &fields).await.refused(field, problem).page;
        assert!(!page.contains(typed_code) && !page.contains(PASSWORD), "{page}");
    }
}

#[tokio::test]
async fn changing_the_password_ends_all_earlier_sessions() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let other = signed_in_by(&cluster, &enter_password(&cluster, PASSWORD).await);
    let change = async |fields: &[(&str, &str)]| browser.submit("/account", "ChangePassword", fields).await;
    change(&password_fields("not the right one", NEW_PASSWORD)).await.refused("password", "is wrong");
    change(&password_fields(PASSWORD, "short")).await.refused("new_password", "at least 12");
    let mistyped = [("password", PASSWORD), ("new_password", NEW_PASSWORD), ("again", NEW_PASSWORD.trim())];
    change(&mistyped).await.refused("again", "do not match");
    assert_eq!(other.get("/").await.status, 200);

    change(&password_fields(PASSWORD, NEW_PASSWORD)).await.done("Your password was changed");
    assert_eq!((other.get("/").await.status, browser.get("/").await.status), (303, 303));
    let state = cluster.log.state();
    let entry = state.audit.entries.values().next_back().unwrap();
    assert_eq!((&*entry.actor, &*entry.operation, &*entry.object), ("anna", "password change", "anna"));
    assert_eq!(enter_password(&cluster, PASSWORD).await.status, 401);
    assert_eq!(enter_password(&cluster, NEW_PASSWORD).await.status, 303);
}

#[tokio::test]
async fn changing_the_password_needs_and_keeps_the_second_factor() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    browser.submit("/access", "RequireSecondFactor", &[]).await.refused("", "would lock you out");
    let page = browser.submit("/account", "SetUpSecondFactor", &[("password", PASSWORD)]).await.page;
    let key = page.split("id=\"key\">").nth(1).unwrap().split('<').next().unwrap();
    let answer = |code: &str| PageForm::find(&page, "data-form=\"AnswerChallenge\"", &[("code", code)]);
    browser.send(&answer("12345")).await.refused("code", "the code is wrong");
    let browser = signed_in_by(&cluster, &browser.press(&answer(&app_code(key, 0))).await);

    let code = browser.submit("/access", "AddPerson", &[("name", "bob"), ("role", "viewer")]).await.secret();
    Browser::with_code(&cluster, &code, "").await;
    let required = browser.submit("/access", "RequireSecondFactor", &[]).await;
    required.asked("until their password is reset: bob.").done("now required");
    browser
        .submit("/access", "RequireSecondFactor", &[])
        .await
        .asked("without a second")
        .done("now optional");

    let change = async |code: &str| {
        let fields = [password_fields(PASSWORD, NEW_PASSWORD), vec![("code", code)]].concat();
        browser.submit("/account", "ChangePassword", &fields).await
    };
    change("").await.refused("code", "Enter the code");
    change("12345").await.refused("code", "the code is wrong");
    change(&app_code(key, 30)).await.done("Your password was changed");
    assert_eq!(cluster.log.state().people.sessions.values().filter(|session| session.user.0 == 1).count(), 1);
    assert!(enter_password(&cluster, NEW_PASSWORD).await.text.contains("Six-digit code"));
}

#[tokio::test]
async fn signing_out_ends_the_session_in_the_cluster() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let response = browser.press(&browser.fill("/", "SignOut", &[]).await).await;
    assert_eq!(header(&response.headers, "location"), "/sign-in");
    assert!(cluster.log.state().people.sessions.is_empty());
}

#[tokio::test]
async fn signing_out_without_a_quorum_works_at_once_and_is_completed_later() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    cluster.nodes[0].ledger.lose_quorum();
    let form = browser.fill("/", "SignOut", &[]).await;
    let response = without_timers(browser.press(&form)).await;
    assert!(header(&response.headers, "set-cookie").ends_with("Max-Age=0"), "{}", response.text);
    let page = anonymous(&cluster).get(header(&response.headers, "location")).await.text;
    assert!(page.contains("You are signed out in this browser"), "{page}");
    assert_eq!(browser.get("/").await.status, 303, "the node rejects a copy of the cookie");
    assert_eq!(cluster.log.state().people.sessions.len(), 1);

    cluster.nodes[0].ledger.regain_quorum();
    cluster.log.changes().wait_for(|_| cluster.log.state().people.sessions.is_empty()).await.unwrap();
}
