//! Reads `[processes.NAME]`: each process's command, instance count and replacement order.

use temps_core::limits::MAX_PROCESS_INSTANCES;
use temps_core::model::{Order, ProcessSpec, Protocol, RELEASE_PROCESS, RequestLimits, SmallMap};
use temps_core::routing::links;

use super::container;
use super::entry::Entry;

/// The name of the process that serves HTTP by default. If `temps.toml` defines no processes, a process with
/// this name is created implicitly.
pub(super) const WEB_PROCESS: &str = "web";
/// Signals that a process can catch to shut down gracefully. Other signals either kill or suspend the process
/// immediately, or do not request a shutdown.
const STOP_SIGNALS: [&str; 11] = [
    "SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGABRT", "SIGALRM", "SIGWINCH",
    "SIGPWR", "SIGIO",
];

/// Reads all processes. If the file defines none, returns a single process that runs the image's command.
pub(super) fn parse_processes(section: Entry<'_>) -> SmallMap<String, ProcessSpec> {
    if section.entries().next().is_none() {
        let web = ProcessSpec { http: true, instances: 1, ..ProcessSpec::default() };
        return [(WEB_PROCESS.to_owned(), web)].into();
    }
    let mut specs = SmallMap::default();
    let mut http_process = None;
    for (name, process) in section.entries() {
        if name.text() == RELEASE_PROCESS {
            let message = format!(
                "a process cannot be called `{RELEASE_PROCESS}`: that name is reserved for the release command"
            );
            let help = "to run a command once before new instances start, set `command` in [release]";
            name.report_with_help(message, help);
        }
        let http = process.at("http").read().unwrap_or(name.text() == WEB_PROCESS);
        if http && let Some(other) = http_process.replace(name.text()) {
            let message = format!(
                "both `{other}` and `{}` serve HTTP, but requests can only go to one process",
                name.text()
            );
            let process_to_change = if name.text() == WEB_PROCESS { WEB_PROCESS } else { other };
            name.report_with_help(message, format!("set `http = false` in [processes.{process_to_change}]"));
        }
        specs.insert(name.name("process"), parse_process(process, http));
    }
    specs
}

fn parse_process(process: Entry<'_>, http: bool) -> ProcessSpec {
    let exclusive = process.at("exclusive").is_on();
    let spec = ProcessSpec {
        command: process.get("command").map(|command| command.command("the command")).unwrap_or_default(),
        http,
        instances: parse_instances(process.at("instances"), exclusive).unwrap_or(1),
        port: parse_port(process.at("port")),
        extra_ports: process.at("extra_ports").items().filter_map(parse_port).collect(),
        memory: process.at("memory").memory(),
        cpus: process.at("cpus").cpus(),
        drain_timeout: process.at("drain_timeout").duration(),
        stop_signal: process.get("stop_signal").map(parse_stop_signal),
        order: parse_order(process, exclusive),
        exclusive,
        protocol: process.get("protocol").map(|entry| parse_protocol(entry, http)).unwrap_or_default(),
        check: process.get("check").map(|entry| parse_check_command(entry, http)),
        container: container::parse_options(process),
        requests: parse_request_limits(process, http),
        replace_first: process.at("replace_first").is_on(),
    };
    if http && spec.replace_first {
        let message = "`replace_first` is for workers, and this process serves HTTP";
        let help = "set it on the worker that must be replaced before this process";
        process.at("replace_first").report_with_help(message, help);
    }
    if let (Some(entry), Err(reason)) = (process.get("extra_ports"), links::check_extra_ports(&spec)) {
        entry.report(reason);
    }
    spec
}

fn parse_request_limits(process: Entry<'_>, http: bool) -> RequestLimits {
    let limits = RequestLimits {
        concurrency: process.at("concurrency").read(),
        queue_timeout: process.at("queue_timeout").duration(),
        response_timeout: process.at("response_timeout").duration(),
        buffer_uploads: process.at("buffer_uploads").read(),
    };
    for key in ["concurrency", "queue_timeout", "response_timeout", "buffer_uploads"] {
        let Some(entry) = process.get(key) else { continue };
        if !http {
            let message = format!("`{key}` applies to requests, and this process serves no HTTP");
            entry.report_with_help(message, "remove it; a worker's own command sets its limits");
        } else if let Some((_, problem)) = limits.problem().filter(|(invalid_key, _)| *invalid_key == key) {
            entry.report(format!("`{key}` {problem}"));
        }
    }
    limits
}

fn parse_instances(entry: Entry<'_>, exclusive: bool) -> Option<u32> {
    let count = entry.read()?;
    if !(1..=MAX_PROCESS_INSTANCES).contains(&count) {
        entry.report(format!("instances must be from 1 to {MAX_PROCESS_INSTANCES}"));
    }
    if exclusive && count > 1 {
        let message = "an exclusive process can have only one instance";
        entry.report_with_help(message, "remove either `instances` or `exclusive`");
    }
    Some(count)
}

fn parse_port(entry: Entry<'_>) -> Option<u16> {
    let port = u16::try_from(entry.read::<u32>()?).ok().filter(|port| *port > 0);
    if port.is_none() {
        entry.report("port must be from 1 to 65535");
    }
    port
}

/// Normalizes the stop signal: `SIGQUIT`, `QUIT` and `quit` are equivalent.
fn parse_stop_signal(entry: Entry<'_>) -> String {
    let uppercase_name = entry.text().to_ascii_uppercase();
    let name =
        if uppercase_name.starts_with("SIG") { uppercase_name } else { format!("SIG{uppercase_name}") };
    if matches!(name.as_str(), "SIGKILL" | "SIGSTOP") {
        let message = format!("{name} cannot be caught, so the process would lose its work in progress");
        entry.report_with_help(message, "use a signal that the process handles, such as \"SIGTERM\"");
    } else if !STOP_SIGNALS.contains(&name.as_str()) {
        let message = format!("\"{}\" is not a supported stop signal", entry.text());
        entry.report_with_help(message, format!("known: {}", STOP_SIGNALS.join(", ")));
    }
    name
}

fn parse_order(process: Entry<'_>, exclusive: bool) -> Order {
    let Some(entry) = process.get("order") else {
        return if exclusive { Order::StopFirst } else { Order::default() };
    };
    match entry.text() {
        "stop_first" => Order::StopFirst,
        "start_first" => {
            if exclusive {
                let message = "an exclusive process cannot overlap with its replacement, so the old instance must stop first";
                entry.report_with_help(message, "remove either `order` or `exclusive`");
            }
            Order::StartFirst
        }
        other => {
            let help = "use \"start_first\" (the default) or \"stop_first\"";
            entry.report_with_help(format!("unknown order \"{other}\""), help);
            Order::default()
        }
    }
}

fn parse_protocol(entry: Entry<'_>, http: bool) -> Protocol {
    if !http {
        let message = "`protocol` applies only to a process that serves HTTP";
        entry.report_with_help(message, "set `http = true`, or remove `protocol`");
    }
    match entry.text() {
        "http1" => Protocol::Http1,
        "h2c" => Protocol::Http2,
        other => {
            let help = "use \"http1\" (the default), or \"h2c\" for gRPC and other HTTP/2 servers";
            entry.report_with_help(format!("unknown protocol \"{other}\""), help);
            Protocol::default()
        }
    }
}

fn parse_check_command(entry: Entry<'_>, http: bool) -> String {
    if http {
        entry.report_with_help(
            "a process that serves HTTP uses the health check in [health]",
            "remove `check`",
        );
    }
    entry.command("the check")
}

/// Applies an environment's overrides to a process.
pub(super) fn merge(spec: &mut ProcessSpec, overrides: Entry<'_>) {
    spec.instances = parse_instances(overrides.at("instances"), spec.exclusive).unwrap_or(spec.instances);
    spec.memory = overrides.at("memory").memory().or(spec.memory);
    spec.cpus = overrides.at("cpus").cpus().or(spec.cpus);
}
