//! Tests for the jobs tab.

use temps_core::problems::ProblemKind;

use super::super::problems::cluster_with;
use super::Browser;

const PAGE: &str = "/projects/shop/production/jobs";

#[tokio::test]
async fn buttons_say_what_they_did_and_cancel_only_the_run_that_was_shown() {
    let cluster = cluster_with(ProblemKind::JobFailing).await;
    let browser = Browser::sign_in(&cluster).await;
    let second_tab = browser.fill(PAGE, "RunJob", &[]).await;
    let outcome = browser.submit(PAGE, "RunJob", &[]).await.asked("./report");
    outcome.done("Run 2 of the job report of shop / production is queued.");
    browser.send(&second_tab).await.refused("", "run 2 of report has not ended yet");

    let outdated = browser.fill(PAGE, "CancelJob", &[]).await;
    browser
        .submit(PAGE, "CancelJob", &[])
        .await
        .asked("Cancel run 2 of")
        .done("Cancelled run 2 of the job report");
    browser.submit(PAGE, "RunJob", &[]).await.done("Run 3 ");
    browser.send(&outdated).await.refused("", "Nothing was changed");
    browser.submit(PAGE, "CancelJob", &[]).await.done("Cancelled run 3 ");

    browser.submit(PAGE, "PauseJob", &[]).await.done("The job report of shop / production is paused.");
    browser.submit(PAGE, "ResumeJob", &[]).await.done("is resumed.");
}
