//! Fuzzes host and path lookup against a slow, simple reference implementation.
//!
//! The inputs are fixed, unless `TEMPS_FUZZ_SEED` or `TEMPS_SIM_SEED` sets the seed, or `TEMPS_NEW_SEEDS=1` draws one.
//! `TEMPS_FUZZ_SECONDS` sets a minimum duration.

use std::time::{Duration, Instant};

use http::Request;
use temps_core::model::EnvironmentId;
use temps_core::routing::table::{Route, Table};

use super::tests::{compiler, route};
use crate::client::requests::requested_host::RequestedHost;

const MIN_REQUESTS: u64 = 30_000;

/// A deterministic random number generator (xorshift64*).
struct Rng(u64);

impl Rng {
    fn next_below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        usize::try_from((self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32) % n as u64).unwrap()
    }

    fn random_concat(&mut self, parts: &[&str], max_parts: usize) -> String {
        (0..=self.next_below(max_parts)).map(|_| parts[self.next_below(parts.len())]).collect()
    }
}

/// The sets of names and paths are small, so that near matches are common.
const NAMES: &[&str] = &["a.b", "b.a", "A.b", "a-b.a", "a", "a_b", "127.0.0.1", "a.b.a"];
const HOSTS: &[&str] =
    &["a", "b", "A", ".", "-", "_", ":", "1", "80", "a.b", "B.a", "127.0.0.1", " ", ",", "@", "["];
const PREFIXES: &[&str] = &["/", "/a", "/a/", "/ab", "/a/b", "/a/b/", "/A", "/b", "//", "/a//b"];
const PATHS: &[&str] = &["/", "a", "b", "A", "/a", "/b", "%61", "?a", "/a?/b", "."];

/// Normalizes a host name. Returns `None` if it is invalid.
fn normalize(host: &str) -> Option<String> {
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let valid_port =
        port.is_empty() || port.chars().all(|c| c.is_ascii_digit()) && port.parse::<u16>().is_ok();
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let valid_chars = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let valid_labels = name.split('.').all(|label| (1..=63).contains(&label.len()));
    (valid_port && valid_chars && valid_labels).then_some(name)
}

/// Reference lookup: returns the first route with the longest matching prefix.
fn reference_lookup(table: &Table, host: &str, path: &str) -> Option<(EnvironmentId, Option<u64>)> {
    let mut best_match: Option<(usize, &Route)> = None;
    for route in table.routes.iter() {
        let prefix = route.path_prefix.trim_end_matches('/');
        let path_matches = path == prefix || path.starts_with(&format!("{prefix}/")) || prefix.is_empty();
        let host_matches = route.hosts.iter().any(|name| normalize(name).as_deref() == Some(host));
        if host_matches && path_matches && best_match.is_none_or(|(length, _)| prefix.len() > length) {
            best_match = Some((prefix.len(), route));
        }
    }
    best_match.map(|(_, route)| (route.environment, route.hsts))
}

// Printing is allowed here, because the request count is useful after a long fuzzing run.
#[allow(clippy::print_stdout)]
#[test]
fn lookup_matches_reference_implementation() {
    let env_number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let default_seed =
        if env_number("TEMPS_NEW_SEEDS") == Some(1) { rand::random::<u32>().into() } else { 1 };
    let seed = env_number("TEMPS_FUZZ_SEED").or_else(|| env_number("TEMPS_SIM_SEED")).unwrap_or(default_seed);
    println!("TEMPS_FUZZ_SEED={seed}");
    let deadline = Instant::now() + Duration::from_secs(env_number("TEMPS_FUZZ_SECONDS").unwrap_or(0));
    let mut rng = Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let mut total = 0_u64;
    let mut matched_count = 0_u64;
    let mut rejected_count = 0_u64;
    let mut compiler = compiler();
    let mut table = Table::default();
    while Instant::now() < deadline || total < MIN_REQUESTS {
        // Change one environment at a time, often keeping its hosts. `hsts` serves as a route marker.
        let id = EnvironmentId(1 + rng.next_below(6) as u64);
        if rng.next_below(2) == 0 {
            let routes = (0..rng.next_below(4)).map(|_| {
                let hosts: Vec<&str> =
                    (0..=rng.next_below(2)).map(|_| NAMES[rng.next_below(NAMES.len())]).collect();
                route(id.0, &hosts, PREFIXES[rng.next_below(PREFIXES.len())])
            });
            table.routes.set(id, routes.collect());
        }
        for (route, marker) in table.routes.get_mut(id).iter_mut().zip(total..) {
            route.hsts = Some(marker);
        }
        let compiled_table = compiler.compile(&table).table;
        for _ in 0..50 {
            let host = match rng.next_below(3) {
                0 => rng.random_concat(HOSTS, 3),
                _ => format!(
                    "{}{}",
                    NAMES[rng.next_below(NAMES.len())],
                    rng.random_concat(&["", "", ".", ":80", ":", "x"], 1)
                ),
            };
            let path = format!("/{}", rng.random_concat(PATHS, 4));
            let Ok(request) = Request::get(&path).header("host", &host).body(()) else { continue };
            total += 1;
            let name =
                RequestedHost::from_request(&request).ok().map(|requested| requested.name().to_owned());
            let context = || format!("TEMPS_FUZZ_SEED={seed}: {host:?} {path:?}\n{:#?}", table.routes);
            assert_eq!(name, normalize(&host), "{}", context());
            let Some(name) = name else {
                rejected_count += 1;
                continue;
            };
            let actual = compiled_table
                .find(&name, request.uri().path())
                .map(|route| (route.environment, route.hsts_max_age));
            assert_eq!(actual, reference_lookup(&table, &name, request.uri().path()), "{}", context());
            matched_count += u64::from(actual.is_some());
        }
    }
    println!("{total} requests, {matched_count} matched and {rejected_count} rejected, seed {seed}");
    assert!(
        matched_count > total / 20 && rejected_count > 0,
        "{matched_count} of {total} requests matched, {rejected_count} rejected"
    );
}
