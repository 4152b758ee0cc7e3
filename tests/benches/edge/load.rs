//! Generates load with `wrk` or `h2load`.

use std::process::Command;
use std::time::Duration;
use std::{fmt, fs};

use serde_json::{Value, json};
use temps_tests::error::{Context, Result, TestError};

use super::CLIENT_CORE;
use super::baselines::BaselineProxies;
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
}

impl Workload {
    pub(super) const ALL: [Self; 5] =
        [Self::Small, Self::Large, Self::ConnectionClose, Self::Tls, Self::Http2];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Small => "small",
            Self::Large => "large",
            Self::ConnectionClose => "close",
            Self::Tls => "tls",
            Self::Http2 => "http2",
        }
    }

    pub(super) fn uses_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Http2)
    }

    fn scheme_and_port(self, ports: Ports) -> (&'static str, u16) {
        if self.uses_tls() { ("https", ports.https) } else { ("http", ports.http) }
    }

    fn path(self) -> &'static str {
        if self == Self::Large { "large" } else { "small" }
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

/// The HTTP and HTTPS ports of a proxy.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) http: u16,
    pub(super) https: u16,
}

/// Generates load for `duration` and measures the CPU time that `pids` use meanwhile.
pub(super) fn measure(
    baselines: &BaselineProxies,
    workload: Workload,
    ports: Ports,
    host: &str,
    pids: &[u32],
    duration: Duration,
) -> Result<Sample> {
    let cpu_before = usage::cpu_time(pids)?;
    let stats = match workload {
        Workload::Http2 => run_h2load(baselines, workload, ports, host, duration),
        _ => run_wrk(baselines, workload, ports, host, duration),
    }?;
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
    baselines: &BaselineProxies,
    workload: Workload,
    ports: Ports,
    host: &str,
    duration: Duration,
) -> Result<ClientStats> {
    let script = baselines.directory().join("tell.lua");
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

/// Returns whether `h2load` is installed.
pub(super) fn has_h2load() -> bool {
    Command::new("h2load").arg("--version").output().is_ok()
}

/// Returns an `h2load` command that keeps 64 requests in flight.
fn h2load_command(workload: Workload, ports: Ports, host: &str) -> Command {
    let mut h2load = Command::new("taskset");
    h2load.args(["-c", CLIENT_CORE, "h2load", "-t1"]);
    h2load.args(if workload == Workload::Http2 { ["-c8", "-m8"] } else { ["-c64", "--h1"] });
    if workload == Workload::ConnectionClose {
        h2load.args(["-H", "Connection: close"]);
    }
    let (scheme, port) = workload.scheme_and_port(ports);
    h2load.arg(format!("--connect-to=127.0.0.1:{port}"));
    // Like `wrk` and browsers, leave the port out of the host.
    h2load.arg(format!("{scheme}://{host}/{}", workload.path()));
    h2load
}

/// Runs `h2load`, which logs each request. `wrk` does not support HTTP/2.
fn run_h2load(
    baselines: &BaselineProxies,
    workload: Workload,
    ports: Ports,
    host: &str,
    duration: Duration,
) -> Result<ClientStats> {
    let log = baselines.directory().join("requests");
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
