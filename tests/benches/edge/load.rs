//! Generates load with `wrk` or `h2load`.

use std::process::Command;
use std::time::Duration;
use std::{fmt, fs};

use serde_json::{Value, json};
use temps_tests::error::{Context, Result, TestError};

use super::CLIENT_CORE;
use super::baselines::Application;
use crate::usage;

/// The kind of requests to send.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Workload {
    /// 100-byte responses over keep-alive connections.
    Small,
    /// 100 KiB responses over keep-alive connections.
    Large,
    /// 100-byte responses with a new connection per request.
    ConnectionClose,
    /// 100-byte responses over keep-alive TLS connections.
    Tls,
    /// Like `Tls`, but multiplexed over fewer HTTP/2 connections.
    Http2,
    /// Like `Http2`, with the headers of a browser and responses of 20 kB.
    Browser,
}

impl Workload {
    pub(super) const ALL: [Self; 6] =
        [Self::Small, Self::Large, Self::ConnectionClose, Self::Tls, Self::Http2, Self::Browser];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Small => "small",
            Self::Large => "large",
            Self::ConnectionClose => "close",
            Self::Tls => "tls",
            Self::Http2 => "http2",
            Self::Browser => "browser",
        }
    }

    pub(super) fn uses_tls(self) -> bool {
        self == Self::Tls || self.uses_http2()
    }

    fn uses_http2(self) -> bool {
        matches!(self, Self::Http2 | Self::Browser)
    }

    fn scheme_and_port(self, ports: Ports) -> (&'static str, u16) {
        if self.uses_tls() { ("https", ports.https) } else { ("http", ports.http) }
    }

    fn path(self) -> &'static str {
        match self {
            Self::Large => "large",
            Self::Browser => "page.html",
            Self::Small | Self::ConnectionClose | Self::Tls | Self::Http2 => "small",
        }
    }
}

/// The results of one measurement.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) rps: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    /// The proxy's CPU time per request, or 0 without a proxy.
    pub(super) cpu_us: f64,
    pub(super) failed: u64,
}

/// Lua script that prints the numbers that `wrk` omits or rounds in its own output.
const WRK_SCRIPT: &str = r#"
done = function(summary, latency, requests)
    local e = summary.errors
    local failed = e.connect + e.read + e.write + e.timeout + e.status
    io.write(string.format("\nTOLD %d %d %d %d %d\n", summary.requests, summary.duration,
        latency:percentile(50), latency:percentile(99), failed))
end
"#;

/// What Chrome sends when a visitor who is logged in follows a link.
const BROWSER_HEADERS: [&str; 15] = [
    "user-agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36",
    "accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8",
    "accept-encoding: gzip, deflate, br, zstd",
    "accept-language: en-US,en;q=0.9",
    "cookie: session=9f8a6c1e4b7d42e0a3c5f1d8b2e6740c; csrf=Zk3pQ8vXn1LmT5rWc0YhB7sDa2JuE9gK; theme=dark",
    "referer: https://app0.test/products?page=2",
    r#"sec-ch-ua: "Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140""#,
    "sec-ch-ua-mobile: ?0",
    r#"sec-ch-ua-platform: "Windows""#,
    "sec-fetch-dest: document",
    "sec-fetch-mode: navigate",
    "sec-fetch-site: same-origin",
    "sec-fetch-user: ?1",
    "upgrade-insecure-requests: 1",
    "priority: u=0, i",
];

/// The HTTP and HTTPS ports of a proxy.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) http: u16,
    pub(super) https: u16,
}

/// Generates load for `duration` and measures the CPU time that `pids` use meanwhile.
pub(super) fn measure(
    application: &Application,
    workload: Workload,
    ports: Ports,
    host: &str,
    pids: &[u32],
    duration: Duration,
) -> Result<Sample> {
    let run = if workload.uses_http2() { run_h2load } else { run_wrk };
    let cpu_before = usage::cpu_time(pids)?;
    let stats = run(application, workload, ports, host, duration)?;
    let cpu_used = usage::cpu_time(pids)? - cpu_before;
    if stats.requests < 1.0 {
        return Err(TestError::new(format!("no responses from port {}", ports.http)));
    }
    Ok(Sample {
        rps: stats.requests / stats.seconds,
        p50_us: stats.p50_us,
        p99_us: stats.p99_us,
        cpu_us: cpu_used.as_secs_f64() * 1e6 / stats.requests,
        failed: stats.failed,
    })
}

/// Sends exactly `requests` requests, which must all succeed. `wrk` can only run for a given time.
pub(super) fn send(workload: Workload, ports: Ports, host: &str, requests: u32) -> Result {
    let mut h2load = h2load_command(workload, ports, host);
    let output = h2load.arg(format!("-n{requests}")).output().context("h2load")?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !text.contains(&format!("status codes: {requests} 2xx")) {
        return Err(TestError::new(format!("requests failed: {text}")));
    }
    Ok(())
}

/// Statistics reported by the load generator.
struct ClientStats {
    requests: f64,
    seconds: f64,
    p50_us: f64,
    p99_us: f64,
    failed: u64,
}

fn run_wrk(
    application: &Application,
    workload: Workload,
    ports: Ports,
    host: &str,
    duration: Duration,
) -> Result<ClientStats> {
    let script = application.directory().join("tell.lua");
    fs::write(&script, WRK_SCRIPT)?;
    let mut wrk = Command::new("taskset");
    wrk.args(["-c", CLIENT_CORE, "wrk", "-t1", "-c64", &format!("-d{}s", duration.as_secs()), "-s"])
        .arg(script);
    wrk.args(["-H", &format!("Host: {host}")]);
    if workload == Workload::ConnectionClose {
        wrk.args(["-H", "Connection: close"]);
    }
    let (scheme, port) = workload.scheme_and_port(ports);
    wrk.arg(format!("{scheme}://127.0.0.1:{port}/{}", workload.path()));
    let output = wrk.output().context("wrk")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let stats_line = text.lines().find_map(|line| line.strip_prefix("TOLD "));
    let stats_values: Vec<f64> =
        stats_line.unwrap_or_default().split(' ').filter_map(|number| number.parse().ok()).collect();
    let &[requests, duration_us, p50_us, p99_us, failed] = stats_values.as_slice() else {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(TestError::new(format!("wrk printed no statistics: {text}{stderr}")));
    };
    Ok(ClientStats { requests, seconds: duration_us / 1e6, p50_us, p99_us, failed: failed as u64 })
}

/// Returns an `h2load` command that keeps 64 requests in flight.
fn h2load_command(workload: Workload, ports: Ports, host: &str) -> Command {
    let mut h2load = Command::new("taskset");
    h2load.args(["-c", CLIENT_CORE, "h2load", "-t1"]);
    h2load.args(if workload.uses_http2() { ["-c8", "-m8"] } else { ["-c64", "--h1"] });
    if workload == Workload::ConnectionClose {
        h2load.args(["-H", "Connection: close"]);
    }
    if workload == Workload::Browser {
        h2load.args(BROWSER_HEADERS.iter().flat_map(|header| ["-H", header]));
    }
    let (scheme, port) = workload.scheme_and_port(ports);
    h2load.arg(format!("--connect-to=127.0.0.1:{port}"));
    // Like `wrk` and browsers, leave the port out of the host.
    h2load.arg(format!("{scheme}://{host}/{}", workload.path()));
    h2load
}

/// Runs `h2load`, which logs each request. `wrk` does not support HTTP/2.
fn run_h2load(
    application: &Application,
    workload: Workload,
    ports: Ports,
    host: &str,
    duration: Duration,
) -> Result<ClientStats> {
    let log = application.directory().join("requests");
    // h2load appends to an existing log.
    let _ = fs::remove_file(&log);
    let mut h2load = h2load_command(workload, ports, host);
    h2load.arg(format!("-D{}", duration.as_secs())).arg("--log-file").arg(&log);
    let output = h2load.output().context("h2load")?;
    let stdout = || String::from_utf8_lossy(&output.stdout).into_owned();
    // Each line holds the start time, the status and the duration in microseconds.
    let text = fs::read_to_string(&log).context(stdout())?;
    let results = text.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().map(|field| field.parse::<f64>().ok());
        Some((fields.nth(1)??, fields.next()??))
    });
    let (succeeded, failed): (Vec<_>, Vec<_>) = results.partition(|(status, _)| *status == 200.0);
    let mut latencies: Vec<f64> = succeeded.iter().map(|(_, latency)| *latency).collect();
    latencies.sort_by(f64::total_cmp);
    let percentile =
        |percent: usize| latencies.get(latencies.len() * percent / 100).copied().unwrap_or_default();
    Ok(ClientStats {
        requests: latencies.len() as f64,
        seconds: duration.as_secs_f64(),
        p50_us: percentile(50),
        p99_us: percentile(99),
        failed: failed.len() as u64,
    })
}

impl Sample {
    /// Returns the median of each metric and the sum of the failures.
    pub(super) fn median(samples: &[Self]) -> Self {
        let median_of = |metric: fn(&Self) -> f64| {
            let mut values: Vec<f64> = samples.iter().map(metric).collect();
            values.sort_by(f64::total_cmp);
            values.get(values.len() / 2).copied().unwrap_or_default()
        };
        Self {
            rps: median_of(|s| s.rps),
            p50_us: median_of(|s| s.p50_us),
            p99_us: median_of(|s| s.p99_us),
            cpu_us: median_of(|s| s.cpu_us),
            failed: samples.iter().map(|s| s.failed).sum(),
        }
    }

    /// Returns the requests per second that a fully used core would serve. A proxy does not saturate its core
    /// when the client is the bottleneck.
    pub(super) fn rps_per_core(&self) -> f64 {
        1e6 / self.cpu_us
    }

    pub(super) fn to_json(&self, proxy: &str, workload: &str) -> Value {
        json!({
            "proxy": proxy,
            "workload": workload,
            "rps": self.rps.round(),
            "p50_us": self.p50_us,
            "p99_us": self.p99_us,
            "cpu_us_per_request": (self.cpu_us * 100.0).round() / 100.0,
            "failed": self.failed,
        })
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rps, p50_us, p99_us, cpu_us, failed } = self;
        write!(
            f,
            "{rps:>8.0}/s  p50 {p50_us:>6.0} us  p99 {p99_us:>6.0} us  cpu {cpu_us:>6.2} us  failed {failed}"
        )
    }
}
