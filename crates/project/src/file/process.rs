//! Reads `[processes.NAME]`: each process's command, instance count and replacement order.

use temps_core::model::{Order, ProcessSpec, Protocol, RELEASE_PROCESS, RequestLimits, SmallMap};
use temps_core::routing::links;
use toml::Spanned;

use super::problem::Problem;
use super::validate::Problems;
use super::{container, raw};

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
pub(super) fn parse_processes(raw: &raw::RawFile, problems: &mut Problems) -> SmallMap<String, ProcessSpec> {
    if raw.processes.is_empty() {
        let web = ProcessSpec { http: true, instances: 1, ..ProcessSpec::default() };
        return [(WEB_PROCESS.to_owned(), web)].into();
    }
    let mut specs = SmallMap::default();
    let mut http_process: Option<&Spanned<String>> = None;
    for (name, process) in &raw.processes {
        problems.check_name("process", name);
        if name.get_ref() == RELEASE_PROCESS {
            let message = format!(
                "a process cannot be called `{RELEASE_PROCESS}`: that name is reserved for the release command"
            );
            let help = "to run a command once before new instances start, set `command` in [release]";
            problems.report_with_help(name.span(), message, help);
        }
        let http = process.http.unwrap_or(name.get_ref() == WEB_PROCESS);
        if http {
            if let Some(previous_http_process) = http_process {
                report_duplicate_http(previous_http_process, name, problems);
            }
            http_process = Some(name);
        }
        specs.insert(name.get_ref().clone(), parse_process(process, http, problems));
    }
    specs
}

fn report_duplicate_http(other: &Spanned<String>, name: &Spanned<String>, problems: &mut Problems) {
    let message = format!(
        "both `{}` and `{}` serve HTTP, but requests can only go to one process",
        other.get_ref(),
        name.get_ref()
    );
    let process_to_change = if name.get_ref() == WEB_PROCESS { name } else { other };
    problems.report_with_help(
        name.span(),
        message,
        format!("set `http = false` in [processes.{}]", process_to_change.get_ref()),
    );
}

fn parse_process(process: &raw::Process, http: bool, problems: &mut Problems) -> ProcessSpec {
    let exclusive = process.exclusive.as_ref().is_some_and(|exclusive| *exclusive.get_ref());
    let extra_ports = process.extra_ports.iter().flat_map(Spanned::get_ref);
    let spec = ProcessSpec {
        command: process.command.as_ref().map_or(String::new(), |c| problems.check_command("the command", c)),
        http,
        instances: problems.check_instance_count(&process.instances).unwrap_or(1),
        port: process.port.as_ref().and_then(|port| parse_port(port, problems)),
        extra_ports: extra_ports.filter_map(|port| parse_port(port, problems)).collect(),
        memory: process.memory.as_ref().map(|memory| memory.get_ref().0),
        cpus: process.cpus.as_ref().map(|cpus| cpus.get_ref().0),
        drain_timeout: process.drain_timeout.as_ref().map(|duration| duration.get_ref().0),
        stop_signal: process.stop_signal.as_ref().map(|signal| parse_stop_signal(signal, problems)),
        order: parse_order(process, exclusive, problems),
        exclusive,
        protocol: parse_protocol(process, http, problems),
        check: parse_check_command(process, http, problems),
        container: container::parse_options(process, problems),
        requests: parse_request_limits(process, http, problems),
        replace_first: process.replace_first.as_ref().is_some_and(|value| *value.get_ref()),
    };
    if let Some(value) = process.replace_first.as_ref().filter(|_| http && spec.replace_first) {
        let help = "set it on the worker that must be replaced before this process";
        problems.report_with_help(
            value.span(),
            "`replace_first` is for workers, and this process serves HTTP",
            help,
        );
    }
    check_exclusive_instances(&spec, &process.instances, problems);
    if let (Some(value), Err(reason)) = (&process.extra_ports, links::check_extra_ports(&spec)) {
        problems.report(value.span(), reason);
    }
    spec
}

fn parse_request_limits(process: &raw::Process, http: bool, problems: &mut Problems) -> RequestLimits {
    let raw::Process { concurrency, queue_timeout, response_timeout, buffer_uploads, .. } = process;
    let limits = RequestLimits {
        concurrency: concurrency.as_ref().map(|count| *count.get_ref()),
        queue_timeout: queue_timeout.as_ref().map(|duration| duration.get_ref().0),
        response_timeout: response_timeout.as_ref().map(|duration| duration.get_ref().0),
        buffer_uploads: buffer_uploads.as_ref().map(|value| *value.get_ref()),
    };
    let spans = [
        ("concurrency", concurrency.as_ref().map(Spanned::span)),
        ("queue_timeout", queue_timeout.as_ref().map(Spanned::span)),
        ("response_timeout", response_timeout.as_ref().map(Spanned::span)),
        ("buffer_uploads", buffer_uploads.as_ref().map(Spanned::span)),
    ];
    for (key, span) in spans.into_iter().filter_map(|(key, span)| Some((key, span?))) {
        if !http {
            let message = format!("`{key}` applies to requests, and this process serves no HTTP");
            problems.report_with_help(span, message, "remove it; a worker's own command sets its limits");
        } else if let Some((_, problem)) = limits.problem().filter(|(invalid_key, _)| *invalid_key == key) {
            problems.report(span, format!("`{key}` {problem}"));
        }
    }
    limits
}

/// Checks that an exclusive process has only one instance.
pub(super) fn check_exclusive_instances(
    process: &ProcessSpec,
    value: &raw::OptionalNumber,
    problems: &mut Problems,
) {
    if let Some(instances) = value.as_ref().filter(|n| process.exclusive && *n.get_ref() > 1) {
        let message = "an exclusive process can have only one instance";
        problems.report_with_help(instances.span(), message, "remove either `instances` or `exclusive`");
    }
}

fn parse_port(value: &Spanned<u32>, problems: &mut Problems) -> Option<u16> {
    let port = u16::try_from(*value.get_ref()).ok().filter(|port| *port > 0);
    if port.is_none() {
        problems.report(value.span(), "port must be from 1 to 65535");
    }
    port
}

/// Normalizes the stop signal: `SIGQUIT`, `QUIT` and `quit` are equivalent.
fn parse_stop_signal(value: &Spanned<String>, problems: &mut Problems) -> String {
    let uppercase_name = value.get_ref().to_ascii_uppercase();
    let name =
        if uppercase_name.starts_with("SIG") { uppercase_name } else { format!("SIG{uppercase_name}") };
    if matches!(name.as_str(), "SIGKILL" | "SIGSTOP") {
        let message = format!("{name} cannot be caught, so the process would lose its work in progress");
        problems.report_with_help(
            value.span(),
            message,
            "use a signal that the process handles, such as \"SIGTERM\"",
        );
    } else if !STOP_SIGNALS.contains(&name.as_str()) {
        let message = format!("\"{}\" is not a supported stop signal", value.get_ref());
        problems.report_with_help(value.span(), message, format!("known: {}", STOP_SIGNALS.join(", ")));
    }
    name
}

fn parse_order(process: &raw::Process, exclusive: bool, problems: &mut Problems) -> Order {
    let Some(value) = &process.order else {
        return if exclusive { Order::StopFirst } else { Order::default() };
    };
    match value.get_ref().as_str() {
        "stop_first" => Order::StopFirst,
        "start_first" => {
            if exclusive {
                let message = "an exclusive process cannot overlap with its replacement, so the old instance must stop first";
                problems.report_with_help(value.span(), message, "remove either `order` or `exclusive`");
            }
            Order::StartFirst
        }
        other => {
            let message = format!("unknown order \"{other}\"");
            problems.report_with_help(
                value.span(),
                message,
                "use \"start_first\" (the default) or \"stop_first\"",
            );
            Order::default()
        }
    }
}

fn parse_protocol(process: &raw::Process, http: bool, problems: &mut Problems) -> Protocol {
    let Some(value) = &process.protocol else { return Protocol::default() };
    if !http {
        let message = "`protocol` applies only to a process that serves HTTP";
        problems.report_with_help(value.span(), message, "set `http = true`, or remove `protocol`");
    }
    match value.get_ref().as_str() {
        "http1" => Protocol::Http1,
        "h2c" => Protocol::Http2,
        other => {
            let message = format!("unknown protocol \"{other}\"");
            problems.report_with_help(
                value.span(),
                message,
                "use \"http1\" (the default), or \"h2c\" for gRPC and other HTTP/2 servers",
            );
            Protocol::default()
        }
    }
}

fn parse_check_command(process: &raw::Process, http: bool, problems: &mut Problems) -> Option<String> {
    let value = process.check.as_ref()?;
    if http {
        let message = "a process that serves HTTP uses the health check in [health]";
        problems.report_with_help(value.span(), message, "remove `check`");
    }
    Some(problems.check_command("the check", value))
}

/// Applies an environment's overrides to a process.
pub(super) fn merge(
    processes: &mut SmallMap<String, ProcessSpec>,
    name: &Spanned<String>,
    overrides: &raw::ProcessOverrides,
    problems: &mut Problems,
) {
    let Some(spec) = processes.get_mut(name.get_ref()) else {
        let message = format!("there is no [processes.{}] to override", name.get_ref());
        problems.0.push(Problem::new(Some(name.span()), message));
        return;
    };
    if let Some(instances) = problems.check_instance_count(&overrides.instances) {
        spec.instances = instances;
    }
    if let Some(memory) = &overrides.memory {
        spec.memory = Some(memory.get_ref().0);
    }
    if let Some(cpus) = &overrides.cpus {
        spec.cpus = Some(cpus.get_ref().0);
    }
    check_exclusive_instances(spec, &overrides.instances, problems);
}
