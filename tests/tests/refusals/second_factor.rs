//! The dashboard's second factor. `zbarimg` and `oathtool` stand in for an authenticator app.

use std::process::Command;

use http::Method;
use temps_tests::clients::chrome::Viewport;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::http_client::HttpResponse;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq};

use crate::api::{connect, post_form};

pub(crate) const PASSWORD: &str = "correct horse battery";

fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().context(program)?;
    check!(output.status.success(), "{program}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

pub(crate) fn code(key: &str, seconds_ahead: u32) -> Result<String> {
    output("oathtool", &["--totp", "--base32", &format!("--now={seconds_ahead} seconds"), key])
}

/// Returns the attribute's value or the text that follows `marker`.
pub(crate) fn value_after(page: &HttpResponse, marker: &str) -> String {
    page.text()
        .split(marker)
        .nth(1)
        .and_then(|rest| rest.split(['"', '<']).next())
        .unwrap_or_default()
        .to_owned()
}

#[test]
#[ignore = "needs oathtool"]
fn second_factor_is_set_up_and_used_in_a_browser() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let chrome = sign_in(cluster, "anna", 0)?;
        let submit = |form: &str, field: &str, text: &str, expected: &str| {
            chrome.fill_input(&format!("form[data-form={form}] input[name={field}]"), text)?;
            chrome.click(&format!("form[data-form={form}] button"))?;
            chrome.await_text("main", expected)
        };
        let switch_button = "form[data-form=RequireSecondFactor] button";
        let switch = |expected: &str| {
            chrome.open(&url_at(cluster, 0, "/access"))?;
            chrome.click_and_confirm(switch_button)?;
            chrome.await_text("main", expected)
        };
        chrome.open(&url_at(cluster, 0, "/access"))?;
        chrome.click(switch_button)?;
        chrome.await_text("main", "would lock you out")?;
        chrome.open(&url_at(cluster, 0, "/account"))?;
        submit("SetUpSecondFactor", "password", "not my password", "password is wrong")?;
        submit("SetUpSecondFactor", "password", PASSWORD, "Scan this QR code")?;
        let picture = cluster.root().join("qr.png");
        std::fs::write(&picture, chrome.screenshot(Viewport { width: 1_280, dark: true })?)?;
        let url = output("zbarimg", &["--quiet", "--raw", "--nodbus", &picture.to_string_lossy()])?;
        let key = chrome.text("#key")?;
        check!(
            url.starts_with("otpauth://totp/Temps") && url.contains(&format!(":anna?secret={key}")),
            "{url}"
        );
        submit("AnswerChallenge", "code", &code(&key, 600)?, "code is wrong")?;
        submit("AnswerChallenge", "code", &code(&key, 0)?, "Replace the app")?;
        chrome.fill_input("form[data-form=SetUpSecondFactor] input[name=password]", PASSWORD)?;
        submit("SetUpSecondFactor", "code", &code(&key, 600)?, "code is wrong")?;
        switch("A second factor is required")?;
        chrome.check_tables_fit()?;

        chrome.click(".user-menu summary")?;
        chrome.click(".user-menu button")?;
        chrome.await_text("main", "I have a one-time code")?;
        chrome.open(&url_at(cluster, 1, "/account"))?;
        chrome.fill_input("input[name=name]", "anna")?;
        submit("SignIn", "password", PASSWORD, "Six-digit code")?;
        submit("AnswerChallenge", "code", &code(&key, 30)?, "Replace the app")?;
        switch("A second factor is optional")
    })
}

#[test]
#[ignore = "needs oathtool"]
fn password_alone_never_passes_a_second_factor() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let cli = cluster.cli();
        let set_password = |code: &str| {
            post_form(
                cluster,
                0,
                "/code",
                &[("code", code.trim()), ("password", PASSWORD), ("again", PASSWORD)],
            )
        };
        let reset = || cli.text(&["people", "set", "ben", "--reset-password"]);
        let enter_password = || post_form(cluster, 0, "/sign-in", &[("name", "ben"), ("password", PASSWORD)]);
        let answer = |node, page: &HttpResponse, code: &str| {
            let challenge = value_after(page, "name=\"challenge\" value=\"");
            post_form(cluster, node, "/second-factor", &[("challenge", &challenge), ("code", code)])
        };
        let has_session = |page: &HttpResponse| -> Result<bool> {
            let headers = [("cookie", page.header("set-cookie"))];
            Ok(connect(cluster, 2)?.send(Method::GET, "/account", &headers, "")?.status == 200)
        };
        let without_session = |page: HttpResponse, status: u16| -> Result<_> {
            check_eq!((page.status, page.header("set-cookie")), (status, ""), "{}", page.text());
            Ok(page)
        };

        let first_page = set_password(&cli.text(&["people", "add", "ben", "--role", "admin"])?)?;
        check!(has_session(&first_page)?, "the second factor is optional at first");
        check_eq!(
            cli.json(&["people", "require-second-factor"])?["locked_out"][0],
            "ben",
            "who needs a reset"
        );
        check!(!has_session(&first_page)?, "the session without a second factor goes on");
        let refusal = without_session(enter_password()?, 403)?;
        without_session(answer(0, &refusal, "123456")?, 401)?;

        // The user abandons the first enrolment page, and reuses the code.
        let one_time_code = reset()?;
        without_session(set_password(&one_time_code)?, 200)?;
        let enrolment = without_session(set_password(&one_time_code)?, 200)?;
        without_session(enter_password()?, 403)?;
        let key = value_after(&enrolment, "id=\"key\">");
        let (first_code, next_code) = (code(&key, 0)?, code(&key, 30)?);
        check!(has_session(&answer(1, &enrolment, &first_code)?)?, "the enrolment signs in");
        without_session(set_password(&one_time_code)?, 403)?;
        let repeated = without_session(answer(1, &enrolment, &next_code)?, 401)?;
        check!(!repeated.text().contains(&key), "a repeated form shows the key");

        let challenge = without_session(enter_password()?, 200)?;
        let refusal = without_session(answer(2, &challenge, &first_code)?, 401)?;
        check!(refusal.text().contains(" UTC</time>; "), "the node's time is missing: {}", refusal.text());
        check!(has_session(&answer(2, &challenge, &next_code)?)?, "an unused code signs in");
        // Neither switching nodes nor entering the password again grants more attempts.
        for attempt in 0..5 {
            without_session(answer(attempt % 3, &enter_password()?, &next_code)?, 401)?;
        }
        without_session(answer(2, &enter_password()?, &code(&key, 30)?)?, 429)?;

        cli.json(&["people", "require-second-factor", "--off"])?;
        without_session(enter_password()?, 200)?;
        check!(
            has_session(&set_password(&reset()?)?)? && has_session(&enter_password()?)?,
            "a reset removes the second factor"
        );
        Ok(())
    })
}
