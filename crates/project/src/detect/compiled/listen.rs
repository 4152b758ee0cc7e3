//! Finds a fixed listen address in Go and Rust source.

use std::collections::BTreeMap;

use crate::detect::{DetectInput, PORT, ProjectError, Report};

/// Code that a listen address follows.
const ADDRESS_PREFIXES: [&str; 14] = [
    "ListenAndServe(",
    "Listen(\"tcp\", ",
    ".Listen(",
    ".Run(",
    ".Start(",
    "http.Server{",
    "::bind(",
    ".bind(",
    ".listen(",
    ".run(",
    "SocketAddr::from(",
    "SocketAddr::new(",
    "let addr = ",
    "let addr: SocketAddr = ",
];
/// Code that certainly opens a port.
const LISTENERS: [&str; 4] = ["ListenAndServe(", ".Listen(", "TcpListener::bind(", "HttpServer::new("];
/// Text that suggests that the program's main port is not the fixed one.
const OTHER_PORT_SIGNS: [&str; 9] = [
    "\"PORT",
    "\"port\"",
    "net/http/pprof",
    "promhttp",
    "(\":\"+",
    "(\":\" +",
    "\":%d\"",
    "\":%s\"",
    "0.0.0.0:{",
];
/// Text that suggests that variables, a file or a framework can give the program another address.
const CONFIGURATION_SIGNS: [&str; 14] = [
    "Getenv",
    "LookupEnv",
    "env::var",
    "env:\"",
    "env =",
    "env)",
    "env,",
    "envy",
    "viper",
    "config",
    "rocket",
    "0, 0, 0, 0",
    "UNSPECIFIED",
    "0.0.0.0",
];
/// Calls that may start a further server.
const STARTERS: [&str; 4] = [".Start(", ".Run(", ".run(", ".listen("];
/// Maximum number of places in a file that are examined for each prefix.
const MAX_MATCHES: usize = 100;

/// Returns the port that the program listens on: `$PORT`, unless the source has exactly one fixed port. Warns about
/// a program that is not reachable from outside its container, and refuses one if nothing can change that.
/// `has_arguments` means that the start command may pass another address.
pub(super) fn port(
    input: DetectInput<'_>,
    sources: &[&str],
    has_arguments: bool,
    report: &mut Report,
) -> Result<u16, ProjectError> {
    let mut addresses = BTreeMap::new();
    let mut has_other_server = false;
    for path in sources {
        let text = input.tree.text(path).split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let code = lines.collect::<String>();
        let arguments =
            ADDRESS_PREFIXES.iter().flat_map(|prefix| code.split(prefix).skip(1).take(MAX_MATCHES));
        let found: Vec<(u16, bool)> = arguments.filter_map(parse_address).collect();
        let mut started = STARTERS.iter().flat_map(|call| code.split(call).skip(1).take(MAX_MATCHES));
        has_other_server |= started.any(|text| !text.starts_with(')') && parse_address(text).is_none());
        let listeners: usize = LISTENERS.iter().map(|call| code.matches(call).count()).sum();
        // Without an address, Gin listens on `$PORT`.
        let runs_gin = code.contains("gin-gonic/gin") && code.contains(".Run()");
        if listeners > found.len() || runs_gin || OTHER_PORT_SIGNS.iter().any(|sign| code.contains(sign)) {
            return Ok(PORT);
        }
        for (port, is_loopback) in found {
            addresses.entry(port).or_insert((true, path)).0 &= is_loopback;
        }
    }
    let Some((port, (is_loopback, path))) = addresses.pop_first() else { return Ok(PORT) };
    if has_arguments || !addresses.is_empty() {
        return Ok(PORT);
    }
    if is_loopback {
        let problem = format!("{path} listens on localhost:{port}, where no request can reach it");
        let advice = "listen on 0.0.0.0 and $PORT instead, or, if the program accepts an address, pass `0.0.0.0:$PORT` in `command` under [processes.web]";
        let is_configurable =
            |path: &&str| CONFIGURATION_SIGNS.iter().any(|sign| input.tree.text(path).contains(sign));
        if !has_other_server
            && input.has_default_health_check()
            && input.port().is_none()
            && !sources.iter().any(is_configurable)
        {
            return Err(ProjectError::new(problem).help(advice));
        }
        report.warn(format!("{problem}; {advice}"));
        return Ok(PORT);
    }
    if port != PORT && input.port().is_none() {
        report.decide("port", port.to_string(), format!("the address in {path}"));
        return Ok(port);
    }
    Ok(PORT)
}

/// Parses the address at the start of `code`, such as `":3000"` or `([127, 0, 0, 1], 3000)`. Returns its port
/// and whether it is a loopback address.
fn parse_address(code: &str) -> Option<(u16, bool)> {
    let code: String = code.chars().take(100).filter(|c| !c.is_whitespace()).collect();
    let code = code.trim_start_matches("Addr:").replace("IpAddr::V4(Ipv4Addr::new", "");
    let code = code.replace(['(', ')', '[', ']', '&'], "").replace("\",", ":").replace(',', ".");
    let hosts = ["127.0.0.1", "localhost", "0.0.0.0", "::", ""];
    hosts.iter().enumerate().find_map(|(index, host)| {
        let rest = code.trim_start_matches('"').strip_prefix(host)?.strip_prefix([':', '.'])?;
        let port = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
        (port != 0).then_some((port, index < 2))
    })
}
