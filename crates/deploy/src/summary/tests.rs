use temps_wire::proto::{Deployment, DeploymentDetail, Event, Instance, LogLine};
use temps_wire::wording::failure::Failure;

use crate::screen::{OutputOptions, Screen};

fn render(detail: &DeploymentDetail) -> String {
    super::render(detail, Failure::from_detail(detail).as_ref())
}

fn deployment(phase: &str) -> Deployment {
    Deployment {
        number: 42,
        project: "my-app".to_owned(),
        environment: "production".to_owned(),
        kind: "deploy".to_owned(),
        release: 7,
        from_release: Some(6),
        phase: phase.to_owned(),
        ended: true,
        duration_ms: 31_000,
        ..Deployment::default()
    }
}

fn instance(id: &str, release: u64, state: &str) -> Instance {
    Instance {
        id: id.to_owned(),
        process: "web".to_owned(),
        node: "n2".to_owned(),
        release,
        state: state.to_owned(),
        ..Instance::default()
    }
}

#[test]
fn success_summary_includes_duration_and_traffic() {
    let no_traffic_detail =
        DeploymentDetail { deployment: Some(deployment("succeeded")), ..DeploymentDetail::default() };
    assert_eq!(
        render(&no_traffic_detail),
        "Deployment #42 of my-app (production) succeeded: r7 is live after 31s."
    );
    let rollback = Deployment {
        kind: "rollback".to_owned(),
        requests: Some(1_204),
        platform_errors: Some(0),
        app_errors: Some(3),
        ..deployment("succeeded")
    };
    let rollback_detail = DeploymentDetail { deployment: Some(rollback), ..DeploymentDetail::default() };
    assert_eq!(
        render(&rollback_detail),
        "Rollback #42 of my-app (production) succeeded: r7 is live after 31s. 1204 requests during the deployment, 3 failed, of which 3 got a 5xx from the application."
    );
}

#[test]
fn rollback_names_the_release_that_was_chosen() {
    let rollback =
        Deployment { kind: "rollback".to_owned(), chosen_release: Some(4), ..deployment("succeeded") };
    assert_eq!(
        render(&DeploymentDetail { deployment: Some(rollback), ..DeploymentDetail::default() }),
        "Rollback #42 of my-app (production) succeeded: r4 (copied as r7) is live after 31s."
    );
}

#[test]
fn failure_summary_includes_reason_instance_and_log() {
    let failed_deployment = Deployment {
        reason: "i7 on n2 ended before it was healthy (exit code 1)".to_owned(),
        log_tail: vec!["starting".to_owned(), "\x1b[31mno DATABASE_URL\x1b[0m".to_owned()],
        requests: Some(10),
        ..deployment("rolled_back")
    };
    let crashed_instance = Instance {
        exit: "exit code 1".to_owned(),
        last_check: "connection refused".to_owned(),
        ..instance("i7", 7, "exited")
    };
    let detail = DeploymentDetail {
        deployment: Some(failed_deployment),
        instances: vec![instance("i3", 6, "serving"), instance("i4", 6, "serving"), crashed_instance],
        ..DeploymentDetail::default()
    };
    assert_eq!(
        render(&detail),
        "\
Deployment #42 of my-app (production) failed and was rolled back to r6.

  Why       i7 on n2 ended before it was healthy (exit code 1)
  Instance  i7 (web, r7) on n2
  Exit      exit code 1
  Check     connection refused
  Now       r6 is serving on i3, i4; the instances of r7 were removed
  Traffic   10 requests during the deployment, 0 failed.
  Log       the last 2 lines of the failed instance:
    | starting
    | \\x1b[31mno DATABASE_URL\\x1b[0m

  Next      temps logs --deployment 42
            temps deployments timeline 42"
    );
}

#[test]
fn failed_release_command_reports_no_instance_replaced() {
    let failed_deployment = Deployment {
        reason: "the release command on n2 failed: exit code 1".to_owned(),
        log_tail: vec!["no such table".to_owned()],
        ..deployment("rolled_back")
    };
    let release_instance = Instance {
        process: "release".to_owned(),
        exit: "exit code 1".to_owned(),
        ..instance("i7", 7, "exited")
    };
    let event = |kind: &str| Event { kind: kind.to_owned(), ..Event::default() };
    let detail = DeploymentDetail {
        deployment: Some(failed_deployment),
        instances: vec![instance("i3", 6, "serving"), release_instance],
        events: ["building", "built", "release_started", "reverting", "ended"].map(event).into(),
        ..DeploymentDetail::default()
    };
    assert_eq!(
        render(&detail),
        "\
Deployment #42 of my-app (production) failed in its release command; r6 is still live.

  Why       the release command on n2 failed: exit code 1
  Instance  i7 (release, r7) on n2
  Exit      exit code 1
  Now       r6 is serving on i3 as before; no instance was replaced
  Log       the last line of the release command:
    | no such table

  Next      temps logs --deployment 42 --process release
            temps deployments timeline 42"
    );
}

#[test]
fn failure_to_store_the_image_is_a_build_failure_even_if_an_instance_started() {
    let event = |kind: &str| Event { kind: kind.to_owned(), ..Event::default() };
    let text = render(&DeploymentDetail {
        deployment: Some(Deployment { build_failed: true, ..deployment("rolled_back") }),
        instances: Vec::new(),
        events: ["building", "storing", "starting", "reverting", "ended"].map(event).into(),
        ..DeploymentDetail::default()
    });
    assert!(
        text.contains("failed to build; r6 is still live") && text.contains("deployments logs 42"),
        "{text}"
    );
}

#[test]
fn shows_only_last_twenty_log_lines() {
    let log_tail = (1..=50).map(|n| format!("line {n}")).collect();
    let deployment = Deployment { log_tail, ..deployment("failed") };
    let text = render(&DeploymentDetail { deployment: Some(deployment), ..DeploymentDetail::default() });
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("    | ")).collect();
    assert_eq!((lines.len(), lines[0], lines[19]), (20, "    | line 31", "    | line 50"));
}

#[test]
fn headline_reflects_phase() {
    let headline_of = |deployment| {
        let detail = DeploymentDetail { deployment: Some(deployment), ..DeploymentDetail::default() };
        render(&detail).lines().next().unwrap().to_owned()
    };
    let first_deployment = |phase| Deployment { from_release: None, ..deployment(phase) };
    for (deployment, expected) in [
        (deployment("failed"), "Deployment #42 of my-app (production) failed and could not be rolled back."),
        (
            first_deployment("failed"),
            "Deployment #42 of my-app (production) failed; there was no release to roll back to.",
        ),
        (
            deployment("cancelled"),
            "Deployment #42 of my-app (production) was cancelled and rolled back to r6.",
        ),
        (first_deployment("cancelled"), "Deployment #42 of my-app (production) was cancelled."),
        (
            deployment("superseded"),
            "Deployment #42 of my-app (production) was superseded by a newer deployment and never started.",
        ),
        (deployment("stepping"), "Deployment #42 of my-app (production) is stepping."),
    ] {
        assert_eq!(headline_of(deployment), expected);
    }
}

#[test]
fn finds_failed_instance_from_events_if_not_in_reason() {
    let event = |kind: &str, instance: &str| Event {
        kind: kind.to_owned(),
        instance: instance.to_owned(),
        ..Event::default()
    };
    let failed_deployment = Deployment {
        reason: "crash loop: 3 exits after being healthy".to_owned(),
        ..deployment("rolled_back")
    };
    let detail = DeploymentDetail {
        deployment: Some(failed_deployment),
        instances: vec![instance("i8", 7, "gone"), instance("i9", 7, "gone")],
        events: vec![event("crashed", "i8"), event("starting", "i9"), event("removed", "i9")],
        ..DeploymentDetail::default()
    };
    assert!(render(&detail).contains("Instance  i8 (web, r7) on n2"), "{}", render(&detail));
}

#[test]
fn failure_in_last_step_keeps_new_release() {
    let failed_deployment = Deployment {
        reason: "the release command on n2 failed: exit code 3".to_owned(),
        log_tail: vec!["column is in use".to_owned()],
        ..deployment("failed")
    };
    let event = |kind: &str| Event { kind: kind.to_owned(), ..Event::default() };
    let detail = DeploymentDetail {
        deployment: Some(failed_deployment),
        instances: vec![instance("i7", 7, "serving")],
        events: ["watching", "release_started", "failed", "ended"].map(event).into(),
        ..DeploymentDetail::default()
    };
    let text = render(&detail);
    assert!(
        text.starts_with(
            "Deployment #42 of my-app (production) failed in its last step; release r7 stays live."
        ),
        "{text}"
    );
    assert!(
        text.contains(
            "  Now       r7 is serving on i7; its release command may not have finished cleaning up"
        ),
        "{text}"
    );
    assert!(text.contains("temps logs --deployment 42 --process release"), "{text}");
}

#[test]
fn summary_reports_missed_assets_and_closed_sockets() {
    let degraded_deployment = Deployment {
        requests: Some(50),
        assets_missed: Some(2),
        pages_missed: Some(1),
        sockets_closed: Some(3),
        ..deployment("succeeded")
    };
    let text =
        render(&DeploymentDetail { deployment: Some(degraded_deployment), ..DeploymentDetail::default() });
    let expected = "50 requests during the deployment, 0 failed, 2 assets missed, \
                    1 page missed (now 404; existed in the previous release), 3 WebSocket or event streams closed.";
    assert!(text.ends_with(expected), "{text}");
}

#[test]
fn taken_over_deployment_does_not_report_a_live_release() {
    let cancelled_deployment = Deployment { taken_over_by: Some(43), ..deployment("cancelled") };
    let text =
        render(&DeploymentDetail { deployment: Some(cancelled_deployment), ..DeploymentDetail::default() });
    assert!(text.contains("deployment #43 has taken over") && !text.contains("is live"), "{text}");
}

/// Renders a first deployment that has failed its health check, after the read of the log has returned `lines`.
fn render_unhealthy(lines: Result<Vec<(&str, String)>, &str>) -> String {
    let detail = DeploymentDetail {
        deployment: Some(Deployment {
            reason: "health check of i7 on n2 failed 3 times".to_owned(),
            log_tail: vec!["stored".to_owned()],
            from_release: None,
            ..deployment("failed")
        }),
        instances: vec![Instance { last_check: "answered 500".to_owned(), ..instance("i7", 7, "gone") }],
        check_urls: [("i7".to_owned(), "http://shop.test/up".to_owned())].into(),
        can_run: true,
        can_retry: true,
        ..DeploymentDetail::default()
    };
    let to_line = |(stream, text): (&str, String)| LogLine {
        stream: stream.to_owned(),
        text: text.into(),
        ..LogLine::default()
    };
    let mut failure = Failure::from_detail(&detail).unwrap();
    assert_eq!(failure.log_request.as_ref().and_then(|request| request.instance), Some(7));
    failure.add_log(lines.map(|lines| lines.into_iter().map(to_line).collect()).map_err(str::to_owned));
    super::render(&detail, Some(&failure))
}

#[test]
fn failure_summary_has_the_response_and_the_log_up_to_the_exit() {
    let lines = [
        ("check", "temps: health check GET http://shop.test/up answered 500:"),
        ("check", "  no such table"),
        ("err", "\x1b[31mValueError\x1b[0m"),
    ];
    assert_eq!(
        render_unhealthy(Ok(lines.map(|(stream, text)| (stream, text.to_owned())).into())),
        "\
Deployment #42 of my-app (production) failed; there was no release to roll back to.

  Why       health check of i7 on n2 failed 3 times
  Instance  i7 (web, r7) on n2
  Check     answered 500
  Now       no release is serving
  Response  GET http://shop.test/up answered 500:
    | no such table
  Log       the last line of the failed instance:
    | ValueError

  Next      temps logs --deployment 42
            temps run -p my-app -e production --deployment 42 -- COMMAND
            temps deployments timeline 42
            after `temps env set`, try again without a build: `temps restart -p my-app -e production`"
    );
}

#[test]
fn failure_summary_has_the_error_above_a_long_stack_trace() {
    let trace = |second| {
        let frames = (0..100).map(|n| ("err", format!("\tat frame {n}")));
        [("err", format!("10:00:0{second} ERROR no such bean"))].into_iter().chain(frames)
    };
    let text = render_unhealthy(Ok(trace(1).chain(trace(2)).collect()));
    let expected =
        "  Errors    earlier in the log:\n    | 10:00:02 ERROR no such bean\n  Log       the last 40 lines";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn failure_summary_says_that_the_log_could_not_be_read() {
    let notice = ("notice", "temps: cannot read the log: n2 is down".to_owned());
    for lines in [Err("n2 is down"), Ok(vec![("out", "the start of the log".to_owned()), notice])] {
        let text = render_unhealthy(lines);
        let expected = "    | stored\n            cannot read the log: n2 is down; the lines above were stored at the failure\n";
        assert!(text.contains(expected) && text.contains("  Request   GET http://shop.test/up\n"), "{text}");
    }
}

#[test]
fn named_context_is_added_to_suggestions_but_not_to_application_text() {
    let quoted = "run `temps migrate` or  temps seed";
    let failed =
        Deployment { reason: quoted.to_owned(), log_tail: vec![quoted.to_owned()], ..deployment("failed") };
    let detail = DeploymentDetail { deployment: Some(failed), ..DeploymentDetail::default() };
    let (input, sink) = (Box::new(std::io::empty()), || Box::new(std::io::sink()));
    let mut screen = Screen::new(input, sink(), sink(), OutputOptions::default());
    screen.named_context = Some("lab".to_owned());

    let mut failure = Failure::from_detail(&detail).unwrap();
    let text = super::render_for(&screen, &detail, Some(&failure));
    assert_eq!(text.matches(quoted).count(), 2, "{text}");
    assert!(text.contains("  temps --context lab logs --deployment 42\n"), "{text}");
    assert_eq!(text.replace("--context lab ", ""), render(&detail));

    failure.retry = Some("temps restart".to_owned());
    let text = super::render_for(&screen, &detail, Some(&failure));
    assert!(text.ends_with("without a build: `temps --context lab restart`"), "{text}");
}
