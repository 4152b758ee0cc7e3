//! The forms of people, tokens, the audit log, the user's own account, and signing in.

use std::cell::RefCell;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use temps_tests::check;
use temps_tests::clients::chrome::Viewport;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::error::{Context, Result};

use crate::walk::Walk;

pub(crate) const FORMS: &[&str] = &[
    "AddPerson",
    "ChangeRoles",
    "DisablePerson",
    "EnablePerson",
    "ResetPassword",
    "RemovePerson",
    "CreateToken",
    "RevokeToken",
    "audit.html",
    "ChangePassword",
    "SignOut",
    "SignIn",
    "RedeemCode",
    "SetUpSecondFactor",
    "AnswerChallenge",
    "RequireSecondFactor",
];

const PAGE: &str = "/access";
const LONG_NAME: &str =
    "maximiliane.featherstonehaugh.cholmondeley+deployments@engineering.subsidiary.example.com";
const PASSWORD: &str = "correct horse battery";
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs Chromium and oathtool"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    cluster.create_project("shop")?;
    cluster.create_project("blog")?;
    let walk = Walk::start(&cluster, FORMS)?;
    tokens(&cluster, &walk);
    people(&cluster, &walk)?;
    walk.form("audit.html", "/audit")
        .fill("project", "shop")
        .shows("project create")
        .hides("token create")
        .run();
    password_and_sessions(&cluster, &walk);
    second_factor(&cluster, &walk);
    walk.finish()?;
    cluster.close()
}

fn tokens(cluster: &Cluster, walk: &Walk) {
    let token = || find(cluster, "tokens", "ci");
    walk.form("CreateToken", PAGE)
        .fill("name", "ci")
        .fill("role", "projects")
        .fill("projects.shop", "deployer")
        .fill("valid_for", "12h")
        .invalid("name", "ada", "already exists")
        .invalid("role", "admin", "not both")
        .invalid("valid_for", "soon", "not a duration")
        .shows("Token ci (deployer in shop), valid for 12h")
        .reads_with(token)
        .expects(|token| token["projects"] == json!({ "shop": "deployer" }))
        .then(|| {
            walk.open("/secret")?;
            walk.chrome.await_text("h1", "Already shown")
        })
        .undo(&["tokens", "revoke", "ci"])
        .run();

    walk.form("RevokeToken", PAGE)
        .having("name", "ci")
        .asks("Revoke the token ci")
        .says("The token ci was revoked")
        .reads_with(token)
        .expects(Value::is_null)
        .undo(&["tokens", "create", "ci", "--role", "viewer"])
        .run();
}

fn people(cluster: &Cluster, walk: &Walk) -> Result {
    let (page, person) = (format!("{PAGE}/{LONG_NAME}"), || find(cluster, "people", LONG_NAME));
    walk.form("AddPerson", PAGE)
        .fill("name", LONG_NAME)
        .fill("role", "projects")
        .fill("projects.shop", "deployer")
        .invalid("name", "Bob Smith", "lower-case")
        .invalid("valid_for", "31d", "at most 30 days")
        .shows("(deployer in shop) to set a password")
        .reads_with(person)
        .expects(|person| person["projects"] == json!({ "shop": "deployer" }))
        .undo(&["people", "rm", LONG_NAME])
        .run();

    for width in [375, 1_280] {
        walk.chrome.set_viewport(Viewport { width, dark: false })?;
        for path in [PAGE, &page] {
            walk.open(path)?;
            let script = "return [...document.querySelectorAll('main :is(button, td, h1)')]
                .filter((element) => element.getBoundingClientRect().right > document.documentElement.clientWidth)
                .map((element) => element.textContent.trim())";
            let outside = walk.chrome.evaluate(script)?;
            check!(outside == json!([]), "{path} at {width} px hides {outside}");
        }
    }

    walk.form("ChangeRoles", &page)
        .fill("projects.blog", "viewer")
        .invalid("role", "admin", "not both")
        .asks("They become viewer in blog")
        .says("is now viewer in blog, deployer in shop")
        .reads_with(person)
        .expects(|person| person["projects"] == json!({ "blog": "viewer", "shop": "deployer" }))
        .undo(&["people", "set", LONG_NAME, "--remove-project", "blog"])
        .run();

    walk.form("DisablePerson", &page)
        .asks(format!("Disable {LONG_NAME}"))
        .says("was disabled")
        .reads_with(person)
        .expects(|person| person["disabled"] == true)
        .undo(&["people", "set", LONG_NAME, "--enable"])
        .run();

    walk.form("EnablePerson", &page)
        .says("was enabled")
        .reads_with(person)
        .expects(|person| person["disabled"] == false)
        .undo(&["people", "set", LONG_NAME, "--disable"])
        .run();

    // Setting a password signs the browser in as that person.
    let give_password = || {
        set_new_password(cluster, walk, LONG_NAME)?;
        sign_in(walk, PASSWORD)
    };
    give_password()?;
    walk.form("ResetPassword", &page)
        .asks(format!("Reset the password of {LONG_NAME}"))
        .shows("to set a new password")
        .reads_with(person)
        .expects(|person| person["has_password"] == false)
        .undo_with(give_password)
        .run();

    walk.form("RemovePerson", &page)
        .asks(format!("Remove {LONG_NAME}"))
        .says("was removed")
        .reads_with(person)
        .expects(Value::is_null)
        .undo(&["people", "add", LONG_NAME, "--role", "viewer"])
        .run();
    Ok(())
}

fn password_and_sessions(cluster: &Cluster, walk: &Walk) {
    const NEW_PASSWORD: &str = "another long passphrase";
    let ada = || find(cluster, "people", "ada");
    let count_changes = || {
        let audit = cluster.cli().text(&["audit", "--all", "--by", "ada"])?;
        Ok(json!(audit.matches("password change").count()))
    };
    walk.form("ChangePassword", "/account")
        .needs_no_role()
        .fill("password", PASSWORD)
        .fill("new_password", NEW_PASSWORD)
        .fill("again", NEW_PASSWORD)
        .invalid("password", "not the right one", "is wrong")
        .invalid("again", "another one entirely", "do not match")
        .says("Your password was changed")
        .reads_with(count_changes)
        .undo_with(|| set_new_password(cluster, walk, "ada"))
        .run();

    walk.form("SignOut", "/account")
        .needs_no_role()
        .shows("I have a one-time code")
        .reads_with(ada)
        .expects(|ada| ada["sessions"] == 0)
        .undo_with(|| sign_in(walk, NEW_PASSWORD))
        .run();

    walk.form("SignIn", "/sign-in?next=/account")
        .fill("name", "ada")
        .fill("password", NEW_PASSWORD)
        .invalid("name", "", "required")
        .shows("Change password")
        .reads_with(ada)
        .run();

    let code = RefCell::new(reset(cluster, "ada"));
    walk.form("RedeemCode", "/code")
        .fill("code", || Ok(code.borrow().as_deref().unwrap_or_default().to_owned()))
        .fill("password", PASSWORD)
        .fill("again", PASSWORD)
        .invalid("code", "not a real thing", "must")
        .invalid("name", "eve", "different user name")
        .shows("Projects")
        .reads_with(ada)
        .expects(|ada| ada["has_password"] == true)
        .undo_with(|| code.replace(reset(cluster, "ada")).map(drop))
        .run();
}

fn second_factor(cluster: &Cluster, walk: &Walk) {
    walk.form("SetUpSecondFactor", "/account")
        .needs_no_role()
        .fill("password", PASSWORD)
        .invalid("password", "not the right one", "is wrong")
        .shows("Scan this QR code")
        .run();

    let app_code = || {
        let key = walk.chrome.text("#key")?;
        let output =
            Command::new("oathtool").args(["--totp", "--base32", &key]).output().context("oathtool")?;
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    walk.form_after("AnswerChallenge", || {
        submit(walk, "/account", "SetUpSecondFactor", &[("password", PASSWORD)])
    })
    .fill("code", app_code)
    .invalid("code", "12345678", "the code is wrong")
    .shows("Replace the app")
    .reads_with(|| find(cluster, "people", "ada"))
    .expects(|ada| ada["has_second_factor"] == true)
    .undo_with(|| set_new_password(cluster, walk, "ada"))
    .run();

    walk.form("RequireSecondFactor", PAGE)
        .asks("until their password is reset: zed")
        .says("A second factor is now required")
        .reads(&["people", "list"], "/second_factor_required")
        .expects(|is_required| is_required == true)
        .undo(&["people", "require-second-factor", "--off"])
        .run();
}

/// Returns a person or a token, without the times that pass by themselves.
fn find(cluster: &Cluster, kind: &str, name: &str) -> Result<Value> {
    let list = cluster.cli().json(&[kind, "list"])?;
    let mut found = list[kind].as_array().into_iter().flatten().find(|item| item["name"] == name).cloned();
    if let Some(Value::Object(fields)) = &mut found {
        fields.retain(|field, _| !field.ends_with("expires_in_ms"));
    }
    Ok(found.unwrap_or_default())
}

/// Resets a password, and returns the one-time code.
fn reset(cluster: &Cluster, name: &str) -> Result<String> {
    Ok(json_str(&cluster.cli().json(&["people", "set", name, "--reset-password"])?, "code"))
}

fn set_new_password(cluster: &Cluster, walk: &Walk, name: &str) -> Result {
    let code = reset(cluster, name)?;
    submit(walk, "/code", "RedeemCode", &[("code", &code), ("password", PASSWORD), ("again", PASSWORD)])
}

fn sign_in(walk: &Walk, password: &str) -> Result {
    submit(walk, "/sign-in", "SignIn", &[("name", "ada"), ("password", password)])
}

fn submit(walk: &Walk, path: &str, form: &str, fields: &[(&str, &str)]) -> Result {
    walk.open(path)?;
    for (name, value) in fields {
        walk.chrome.fill_input(&format!("form[data-form={form}] input[name={name}]"), value)?;
    }
    walk.chrome.navigate(TIMEOUT, || walk.chrome.click(&format!("form[data-form={form}] button")))
}
