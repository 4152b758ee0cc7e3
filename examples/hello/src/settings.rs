//! Settings read from environment variables.
//!
//! | variable | effect |
//! |---|---|
//! | `PORT` | listen port; defaults to 8080 |
//! | `OTHER_PORT` | listen port that overrides `PORT` |
//! | `VERSION` | version included in every response |
//! | `START_DELAY_MS` | delay before listening |
//! | `WARM_UP_MS` | health checks return 503 for this long |
//! | `FIRST_SLOW_MS` | delay of the first health check |
//! | `EXIT_AT_ONCE` | exits immediately with this code |
//! | `CRASH_AFTER_MS` | exits with code 1 after this time |
//! | `FAIL_ON_NODE` | exits with code 1 on the node with this name or ID |
//! | `HEALTH_STATUS`, `LOCATION` | status and `Location` header of health check responses |
//! | `HEALTH_BODY` | body of health check responses; `$NAME` becomes the value of that variable |
//! | `LAST_WORDS` | lines that are logged between SIGTERM and a delayed exit |
//! | `QUIET` | logs nothing to stderr |
//! | `NEVER_HEALTHY` | health checks return 503 |
//! | `HEALTH_HOST` | health checks return 400 unless `Host` matches |
//! | `ERROR_FRACTION` | percentage of requests that return 500 |
//! | `RESET_FRACTION` | percentage of responses that are aborted midway |
//! | `ANSWER_MS` | delay of every response except health checks |
//! | `THREADS` | handles at most this many requests at a time, health checks included |
//! | `IGNORE_SIGTERM` | keeps running after SIGTERM |
//! | `EXIT_ON_TERM` | when to exit: `now` (the default), or milliseconds after SIGTERM |
//! | `CLOSE_IDLE_MS` | closes connections that are idle for this long |
//! | `COUNT_TO` | `address:port` that `POST /count` sends a line to |
//! | `LOG_TO` | `address:port` that log lines are sent to, in addition to stderr |
//! | `GATE` | `address:port` that can hold the first health check, `GET /held`, `migrate` and the exit after SIGTERM |
//! | `FILE` | file that `POST /file` appends to and `GET /file` reads |
//! | `SITE` | directory served instead of the usual pages; `private-*` files are marked private |
//! | `EAT_MEMORY_AFTER_MS` | starts allocating unbounded memory after this time |
//! | `HOLD_MB` | holds this much memory |
//! | `CHECKOUT_BUG` | `POST /checkout?country=N` fails with a traceback for this number |
//! | `RELAY_TO` | `host:port` that every connection is forwarded to |
//! | `HTTP2` | serves only HTTP/2, without TLS |
//! | `JOB_MS` | duration of one worker job; defaults to 1000 |
//! | `MIGRATE_MS`, `MIGRATE_EXIT` | duration and exit code of `migrate` |
//! | `CHECK_EXIT` | exit code of `check` |
//!
//! If the working directory has a file named `build`, every response includes its first line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::Semaphore;

/// Behaviour on SIGTERM.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SigtermAction {
    /// Exit with code 0 immediately, even with requests in flight.
    ExitNow,
    /// Keep serving for this long, then exit with code 0.
    ExitAfter(Duration),
    /// Keep running.
    Ignore,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) port: u16,
    pub(crate) version: String,
    pub(crate) instance: String,
    pub(crate) node: String,
    pub(crate) start_delay: Duration,
    pub(crate) warm_up: Duration,
    pub(crate) first_check_delay: Option<Duration>,
    pub(crate) startup_exit_code: Option<i32>,
    pub(crate) crash_after: Option<Duration>,
    pub(crate) health_status: StatusCode,
    pub(crate) health_body: Option<String>,
    pub(crate) last_words: String,
    pub(crate) is_quiet: bool,
    pub(crate) redirect_location: Option<String>,
    pub(crate) expected_health_host: Option<String>,
    pub(crate) error_percent: u64,
    pub(crate) reset_percent: u64,
    pub(crate) response_delay: Duration,
    pub(crate) thread_count: usize,
    pub(crate) sigterm_action: SigtermAction,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) side_effect_addr: Option<SocketAddr>,
    pub(crate) log_addr: Option<SocketAddr>,
    pub(crate) gate_addr: Option<SocketAddr>,
    pub(crate) project: String,
    pub(crate) build_id: String,
    pub(crate) file: Option<PathBuf>,
    pub(crate) site_dir: Option<PathBuf>,
    pub(crate) leak_memory_after: Option<Duration>,
    pub(crate) held_megabytes: usize,
    pub(crate) broken_country: Option<u64>,
    pub(crate) job_duration: Duration,
    pub(crate) migrate_duration: Duration,
    pub(crate) migrate_exit_code: i32,
    pub(crate) check_exit_code: i32,
    pub(crate) http2: bool,
    pub(crate) relay_addr: Option<String>,
}

impl Settings {
    /// Reads the settings from the environment. Values that fail to parse are treated as unset.
    pub(crate) fn from_environment() -> Self {
        let node = env_string("TEMPS_NODE").unwrap_or_default();
        let node_id = env_string("TEMPS_NODE_ID").unwrap_or_default();
        let fails_on_this_node = env_string("FAIL_ON_NODE").is_some_and(|n| n == node || n == node_id);
        let health_status = if env_string("NEVER_HEALTHY").is_some() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            env_parse("HEALTH_STATUS").unwrap_or(StatusCode::OK)
        };
        Self {
            port: env_parse("OTHER_PORT").or_else(|| env_parse("PORT")).unwrap_or(8080),
            version: env_string("VERSION").unwrap_or_else(|| "v0".to_owned()),
            instance: env_string("TEMPS_INSTANCE").unwrap_or_default(),
            node,
            start_delay: env_millis("START_DELAY_MS").unwrap_or_default(),
            warm_up: env_millis("WARM_UP_MS").unwrap_or_default(),
            first_check_delay: env_millis("FIRST_SLOW_MS"),
            startup_exit_code: if fails_on_this_node { Some(1) } else { env_parse("EXIT_AT_ONCE") },
            crash_after: env_millis("CRASH_AFTER_MS"),
            health_status,
            health_body: env_string("HEALTH_BODY").map(expand_variables),
            last_words: env_string("LAST_WORDS").unwrap_or_default(),
            is_quiet: env_string("QUIET").is_some(),
            redirect_location: env_string("LOCATION"),
            expected_health_host: env_string("HEALTH_HOST"),
            error_percent: env_parse("ERROR_FRACTION").unwrap_or(0).min(100),
            reset_percent: env_parse("RESET_FRACTION").unwrap_or(0).min(100),
            response_delay: env_millis("ANSWER_MS").unwrap_or_default(),
            thread_count: env_parse("THREADS").unwrap_or(Semaphore::MAX_PERMITS).min(Semaphore::MAX_PERMITS),
            sigterm_action: read_sigterm_action(),
            idle_timeout: env_millis("CLOSE_IDLE_MS"),
            side_effect_addr: env_parse("COUNT_TO"),
            log_addr: env_parse("LOG_TO"),
            gate_addr: env_parse("GATE"),
            project: env_string("TEMPS_PROJECT").unwrap_or_default(),
            build_id: read_build_id(),
            file: env_string("FILE").map(PathBuf::from),
            site_dir: env_string("SITE").map(PathBuf::from),
            leak_memory_after: env_millis("EAT_MEMORY_AFTER_MS"),
            held_megabytes: env_parse("HOLD_MB").unwrap_or(0),
            broken_country: env_parse("CHECKOUT_BUG"),
            job_duration: env_millis("JOB_MS").unwrap_or(Duration::from_secs(1)),
            migrate_duration: env_millis("MIGRATE_MS").unwrap_or_default(),
            migrate_exit_code: env_parse("MIGRATE_EXIT").unwrap_or(0),
            check_exit_code: env_parse("CHECK_EXIT").unwrap_or(0),
            http2: env_string("HTTP2").is_some(),
            relay_addr: env_string("RELAY_TO"),
        }
    }
}

fn read_sigterm_action() -> SigtermAction {
    match (env_string("IGNORE_SIGTERM"), env_millis("EXIT_ON_TERM")) {
        (Some(_), _) => SigtermAction::Ignore,
        (None, Some(delay)) => SigtermAction::ExitAfter(delay),
        (None, None) => SigtermAction::ExitNow,
    }
}

/// Returns the first line of the `build` file, or an empty string if there is none.
fn read_build_id() -> String {
    let text = std::fs::read_to_string("build").unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

fn expand_variables(text: String) -> String {
    std::env::vars().fold(text, |text, (name, value)| text.replace(&format!("${name}"), &value))
}

fn env_string(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn env_parse<T: std::str::FromStr>(name: &str) -> Option<T> {
    env_string(name)?.parse().ok()
}

fn env_millis(name: &str) -> Option<Duration> {
    env_parse(name).map(Duration::from_millis)
}
