//! Tests the load generator directly against the sample application. If it could not detect failures, every
//! other test would be worthless.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use temps_tests::clients::http_client;
use temps_tests::error::Result;
use temps_tests::load::{Cause, FaultTarget, Load, RequestKind, RequestMix, Target};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, faults, paths, wait};

struct SampleApp {
    child: Child,
    address: SocketAddr,
}

impl SampleApp {
    fn start(variables: &[(&str, &str)]) -> Result<Self> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let child = Command::new(paths::hello_binary()?)
            .env("PORT", port.to_string())
            .env("VERSION", "v1")
            .envs(variables.iter().copied())
            .stderr(Stdio::null())
            .spawn()?;
        let app = Self { child, address: (Ipv4Addr::LOCALHOST, port).into() };
        wait::until("the application", Duration::from_secs(10), || {
            http_client::get(app.address, "h", "/up").is_ok()
        })?;
        Ok(app)
    }

    fn targets(&self) -> Vec<Target> {
        vec![Target { name: "direct".to_owned(), address: self.address, cli: None }]
    }
}

impl Drop for SampleApp {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a mix of all request kinds that the application supports without an edge.
fn mix_without_edge() -> RequestMix {
    let mut mix = RequestMix::all_kinds("hello.localhost");
    mix.rates.retain(|(kind, _)| *kind != RequestKind::Http2);
    mix
}

fn await_completed_requests(load: &Load, n: usize) -> Result {
    wait::until("the load", Duration::from_secs(30), || load.completed_count() >= n)
}

#[test]
fn load_on_healthy_app_reports_no_failures() -> Result {
    let app = SampleApp::start(&[])?;
    let load = Load::start(app.targets(), mix_without_edge());
    await_completed_requests(&load, 500)?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    check!(report.kinds.len() == 9, "not every request kind was sent: {}", report.table());
    check!(report.websockets > 0 && report.app_errors == 0, "{}", report.table());
    check_eq!(report.versions_since(0).into_iter().collect::<Vec<_>>(), ["v1"], "versions");
    Ok(())
}

#[test]
fn load_detects_app_crash() -> Result {
    let app = SampleApp::start(&[])?;
    let mix = mix_without_edge().with_rate(RequestKind::WebSocket, 5.0);
    let load = Load::start(app.targets(), mix);
    await_completed_requests(&load, 300)?;
    faults::sigkill(app.child.id())?;
    await_completed_requests(&load, 500)?;
    let report = load.stop()?;
    for cause in [Cause::Connect, Cause::Reset, Cause::Cut] {
        check!(report.causes.contains_key(&cause), "no {cause:?}: {}", report.table());
    }
    check!(report.failed > 50 && report.websockets_cut > 0, "{}", report.table());
    Ok(())
}

#[test]
fn load_detects_app_errors_and_timeouts() -> Result {
    // The kernel accepts connections, but nothing ever responds.
    let silent_listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let app = SampleApp::start(&[("ERROR_FRACTION", "50")])?;
    let mut targets = app.targets();
    targets.push(Target { name: "silent".to_owned(), address: silent_listener.local_addr()?, cli: None });
    let load = Load::start(targets, RequestMix::new("h", vec![(RequestKind::NewConnection, 20.0)]));
    await_completed_requests(&load, 20)?;
    let report = load.stop()?;
    check_eq!(report.causes.keys().collect::<Vec<_>>(), [&Cause::Timeout], "{}", report.table());
    let response_count = report.requests - report.failed;
    check!(report.app_errors.abs_diff(response_count / 2) <= 1, "{} of {response_count}", report.app_errors);
    Ok(())
}

#[test]
fn app_logs_requests_received_after_sigterm() -> Result {
    let log = LogCollector::open(Ipv4Addr::LOCALHOST.into())?;
    let app = SampleApp::start(&[("EXIT_ON_TERM", "500"), ("LOG_TO", &log.address())])?;
    http_client::get(app.address, "h", "/")?;
    faults::signal(app.child.id(), nix::sys::signal::Signal::SIGTERM)?;
    wait::until("the signal", Duration::from_secs(5), || log.count_matching("SIGTERM with 0 requests") == 1)?;
    http_client::get(app.address, "h", "/slow?ms=1")?;
    faults::await_exit(app.child.id())?;
    check_eq!(log.count_matching("LATE"), 1, "log: {:?}", log.lines());
    check_eq!(log.count_matching("LATE GET /slow?ms=1"), 1, "log: {:?}", log.lines());
    Ok(())
}

#[test]
fn load_separates_injected_losses_from_failures() -> Result {
    let app = SampleApp::start(&[])?;
    let load = Load::start(
        app.targets(),
        RequestMix::new("h", vec![(RequestKind::Slow, 20.0), (RequestKind::NewConnection, 20.0)]),
    );
    await_completed_requests(&load, 60)?;
    load.inject_fault(FaultTarget::Instances, || {
        faults::sigkill(app.child.id())?;
        faults::await_exit(app.child.id())?;
        Ok(None)
    })?;
    await_completed_requests(&load, 150)?;
    let report = load.stop()?;
    check!(
        report.excused_failures > 10,
        "in-flight requests should be attributed to the fault: {}",
        report.table()
    );
    check!(report.failed > 10, "later requests should count as failures: {}", report.table());
    check_eq!(report.causes.keys().collect::<Vec<_>>(), [&Cause::Connect], "{}", report.table());
    Ok(())
}

#[test]
fn load_detects_responses_from_wrong_app() -> Result {
    let app = SampleApp::start(&[("TEMPS_PROJECT", "other")])?;
    let load = Load::start(app.targets(), mix_without_edge());
    await_completed_requests(&load, 60)?;
    let report = load.stop()?;
    check_eq!(report.wrong_app_responses(), report.failed + report.websockets_cut, "{}", report.table());
    check_eq!(report.failed + report.websockets_cut, report.requests, "{}", report.table());
    Ok(())
}
