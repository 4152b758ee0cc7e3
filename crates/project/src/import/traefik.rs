//! Converts Traefik's container labels to `[routes]`.
//!
//! A label that may keep visitors out is either converted, or closes the site.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::limits::Budget;
use super::node::Node;
use super::{placeholder, values};

/// The secret that holds the login of a `basicauth` middleware.
const LOGIN_SECRET: &str = "BASIC_AUTH_LOGIN";
/// Middlewares that admit every visitor. Unless they are converted, their labels are reported as skipped.
const OPEN_MIDDLEWARES: [&str; 10] = [
    "buffering",
    "circuitbreaker",
    "contenttype",
    "errors",
    "headers",
    "inflightreq",
    "ratelimit",
    "redirectregex",
    "retry",
    "stripprefixregex",
];
/// Usual names of the entry points for visitors. Others may listen on a private network.
const PUBLIC_ENTRYPOINTS: [&str; 6] = ["web", "websecure", "web-secure", "webhttps", "http", "https"];
const MAX_MIDDLEWARES: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Labels<'a> {
    /// Labels by their lower-case names, because Traefik ignores case.
    by_name: BTreeMap<String, &'a Node>,
    /// Limits the total size of the middlewares, which are read again for each use.
    budget: RefCell<Budget>,
}

/// What one router requires of a request.
#[derive(Debug, Default)]
struct Router<'a> {
    hosts: Vec<&'a str>,
    prefix: Option<&'a str>,
    stripped_prefixes: Vec<&'a str>,
    allowlists: Vec<Vec<&'a str>>,
    has_password: bool,
    redirects: bool,
}

impl<'a> Labels<'a> {
    /// Collects the labels of several maps. A later one wins.
    pub(super) fn new(maps: impl IntoIterator<Item = &'a Node>) -> Self {
        let labels = maps.into_iter().flat_map(Node::entries);
        let by_name = labels.map(|(key, node)| (key.to_ascii_lowercase(), node)).collect();
        Self { by_name, budget: RefCell::default() }
    }

    /// Returns the labels of a middleware, or `None` if the budget is used up.
    fn middleware(&self, name: &str) -> Option<Vec<(&str, &'a Node)>> {
        let mut budget = self.budget.borrow_mut();
        budget.check().ok()?;
        let prefix = format!("traefik.http.middlewares.{name}.").to_ascii_lowercase();
        let labels = self.below(&prefix.replace("@docker.", ".").replace("@swarm.", "."));
        for (key, node) in &labels {
            let item_count: usize = node.all_text().iter().map(|text| text.split(',').count()).sum();
            budget.spend(name.len() + key.len() + node.size() + item_count * size_of::<&str>()).ok()?;
        }
        Some(labels)
    }

    /// Returns the labels that start with `prefix`, without it.
    fn below(&self, prefix: &str) -> Vec<(&str, &'a Node)> {
        let labels = self.by_name.range(prefix.to_owned()..);
        labels.map_while(|(key, node)| Some((key.strip_prefix(prefix)?, *node))).collect()
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.by_name.get("traefik.enable").and_then(|node| node.peek()) == Some("false")
    }

    fn routers(&self) -> BTreeSet<&str> {
        let labels = self.below("traefik.http.routers.").into_iter().filter(|_| !self.is_disabled());
        labels.filter_map(|(key, _)| key.split('.').next()).collect()
    }

    pub(super) fn has_routers(&self) -> bool {
        !self.routers().is_empty()
    }

    fn service_label(&self, suffix: &str) -> Option<&'a Node> {
        let labels = self.below("traefik.http.services.");
        labels.into_iter().find(|(key, _)| key.ends_with(suffix)).map(|(_, node)| node)
    }

    /// Uses the port to which Traefik sends requests.
    pub(super) fn port(&self) -> Option<u16> {
        self.service_label(".loadbalancer.server.port")?.parse(values::port)
    }

    /// Imports the routers of one container. `all` has the labels of all containers, which share middlewares.
    pub(super) fn import(&self, draft: &mut Draft, all: &Labels<'a>) {
        let routers: Vec<_> = self.routers().into_iter().map(|name| self.router(draft, name, all)).collect();
        draft.extend(
            "routes",
            "domains",
            routers.iter().flat_map(|r| &r.hosts).map(|host| host.to_ascii_lowercase()),
        );
        // A router that only leads to its HTTPS counterpart says nothing about who may enter.
        let has_counterpart = routers.iter().any(|router| !router.redirects);
        let counts =
            |r: &Router<'_>| !(r.redirects && has_counterpart) || r.has_password || !r.allowlists.is_empty();
        let routers: Vec<_> = routers.into_iter().filter(counts).collect();
        import_prefix(draft, &routers);
        import_protection(draft, &routers);
        if self.service_label(".loadbalancer.sticky.cookie").and_then(Node::flag) == Some(true) {
            draft.set("routes", "affinity", true);
        }
        for (key, node) in &self.by_name {
            let protections = ["auth", "allowlist", "whitelist", "remote_ip", "client_ip", ".import"];
            if matches!(key.as_str(), "traefik.enable" | "traefik.docker.network") && !routers.is_empty() {
                node.mark_used();
            } else if !node.is_handled()
                && protections.iter().any(|word| key.replace("authors", "").contains(word))
            {
                draft.close(&format!("the label {key} was not converted"));
            }
        }
    }

    fn router(&self, draft: &mut Draft, name: &str, all: &Labels<'a>) -> Router<'a> {
        let mut router = Router::default();
        for (key, node) in self.below(&format!("traefik.http.routers.{name}.")) {
            let is_converted = match key {
                "rule" => node.template().is_some_and(|rule| read_rule(draft, &mut router, rule)),
                "middlewares" => {
                    import_middlewares(draft, &mut router, node, all);
                    true
                }
                "entrypoints" => list(node).iter().all(|name| PUBLIC_ENTRYPOINTS.contains(name)),
                // Such options can require a client certificate.
                "tls.options" => node.template() == Some("default"),
                "service" => node
                    .template()
                    .is_some_and(|service| !service.contains('@') || service.ends_with("@docker")),
                // Temps gets certificates by itself.
                "tls" | "tls.certresolver" => node.template().is_some(),
                _ => true,
            };
            if !is_converted {
                draft.close(&format!(
                    "`{key}` of the Traefik router {name} may keep visitors out, and was not converted"
                ));
            }
        }
        router
    }
}

/// Uses a comma-separated list.
fn list(node: &Node) -> Vec<&str> {
    let items = node.items().iter().filter_map(Node::template).flat_map(|text| text.split(','));
    items.map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Reads the hosts and the path prefix of a rule. Returns `false` if it has other conditions.
fn read_rule<'a>(draft: &mut Draft, router: &mut Router<'a>, rule: &'a str) -> bool {
    let (mut matcher, mut is_converted) = ("", true);
    // Quoted arguments alternate with what is between them.
    for (index, piece) in rule.split(['`', '"']).enumerate() {
        match (index % 2, matcher) {
            (0, _) => {
                is_converted &= !piece.contains('!') && placeholder::first(piece).is_none();
                matcher = piece
                    .split(|c: char| !c.is_ascii_alphabetic())
                    .find(|word| !word.is_empty())
                    .unwrap_or(matcher);
            }
            (_, "Host") if placeholder::first(piece).is_none() => router.hosts.push(piece),
            (_, "Host" | "HostRegexp") => {
                draft.add_note(format!(
                    "The domain `{piece}` was skipped: write its name into `domains` in [routes]."
                ));
            }
            (_, "PathPrefix") if router.prefix.is_none() && placeholder::first(piece).is_none() => {
                router.prefix = Some(piece.trim_end_matches('/'));
            }
            _ => is_converted = false,
        }
    }
    router.prefix = router.prefix.filter(|prefix| !prefix.is_empty());
    if router.prefix.is_some() && rule.contains("||") {
        draft.add_note("`path_prefix` in [routes] applies to all domains.");
    }
    is_converted
}

fn import_middlewares<'a>(draft: &mut Draft, router: &mut Router<'a>, names: &'a Node, all: &Labels<'a>) {
    let mut pending = list(names);
    for _ in 0..MAX_MIDDLEWARES {
        let Some(name) = pending.pop() else { return };
        let Some(labels) = all.middleware(name) else {
            return draft.close("the Traefik middlewares are too large to convert");
        };
        if labels.is_empty() {
            draft.close(&format!(
                "the Traefik middleware {name} is defined elsewhere, and may keep visitors out"
            ));
        }
        for (key, node) in labels {
            match key.split_once('.').unwrap_or((key, "")) {
                ("chain", "middlewares") => pending.extend(list(node)),
                ("basicauth", "users" | "usersfile") => {
                    node.mark_used();
                    router.has_password = true;
                }
                ("basicauth", "removeheader") => {
                    draft.set_some("routes", "pass_authorization", node.flag().map(|removes| !removes));
                }
                ("basicauth", "realm" | "headerfield") => node.skip("Temps has no equivalent setting"),
                ("ipallowlist" | "ipwhitelist", "sourcerange") => router.allowlists.push(list(node)),
                ("stripprefix", "prefixes") => router.stripped_prefixes.extend(list(node)),
                ("compress", "") => draft.set_some("routes", "compress", node.flag()),
                ("headers", "stsseconds") => draft.set_some("routes", "hsts", node.number()),
                ("redirectscheme", _) => {
                    node.mark_used();
                    router.redirects = true;
                }
                ("compress" | "stripprefix", _) => {}
                (kind, _) if OPEN_MIDDLEWARES.contains(&kind) => {}
                (kind, _) => {
                    draft.close(&format!("the Traefik middleware {name} ({kind}) was not converted"))
                }
            }
        }
    }
    draft.close(&format!("a Traefik router has more than {MAX_MIDDLEWARES} middlewares"));
}

fn import_prefix(draft: &mut Draft, routers: &[Router<'_>]) {
    let prefixes: BTreeSet<_> = routers.iter().map(|router| router.prefix).collect();
    // `None` sorts first: a router without a prefix includes the others.
    let prefix = prefixes.first().copied().flatten();
    if prefix.is_some() && prefixes.len() > 1 {
        return draft.close("only some paths were reachable, and a project has only one `path_prefix`");
    }
    draft.set_some("routes", "path_prefix", prefix);
    for stripped in routers.iter().flat_map(|router| &router.stripped_prefixes) {
        if Some(stripped.trim_end_matches('/')) == prefix {
            draft.set("routes", "strip_prefix", true);
        } else {
            draft.add_note(format!(
                "The prefix {stripped} is not stripped: Temps can strip only `path_prefix`."
            ));
        }
    }
}

fn import_protection(draft: &mut Draft, routers: &[Router<'_>]) {
    let has_password = routers.iter().any(|router| router.has_password);
    if has_password {
        draft.set("routes", "basic_auth", LOGIN_SECRET);
        // Traefik passes the header on by default.
        draft.section("routes").entry("pass_authorization").or_insert(true.into());
        draft.require_secret(LOGIN_SECRET);
        draft.add_note(format!(
            "Set {LOGIN_SECRET} to `user:password`. Temps takes one login, and no password hash."
        ));
    }
    let allowlists: BTreeSet<_> = routers.iter().flat_map(|router| &router.allowlists).collect();
    match Vec::from_iter(&allowlists)[..] {
        [] => {}
        [list] if !list.is_empty() && list.iter().all(|range| placeholder::first(range).is_none()) => {
            draft.set("routes", "allow", list.to_vec());
        }
        _ => draft.close("Traefik has several allowlists for it, or one with unknown addresses"),
    }
    let is_weaker =
        |r: &Router<'_>| r.has_password != has_password || r.allowlists.is_empty() != allowlists.is_empty();
    if routers.iter().any(is_weaker) {
        draft.add_note(
            "The password or allowlist of one Traefik router now applies to all domains and paths.",
        );
    }
}
