//! Turns Compose's networks into links. In Compose, all services of a network reach each other by name.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::Group;
use super::service::Service;
use super::{Context, exposure, images};
use crate::import::draft::Draft;
use crate::import::{placeholder, values};

/// Maximum number of links of one project, and of projects that may link to it.
const MAX_LINKS: usize = 50;
/// How far after a name its port, or the `@` of a login, is searched.
const MAX_LOGIN_BYTES: usize = 256;

/// How a service's configuration refers to a host name.
#[derive(Debug, Default)]
pub(super) struct Mention {
    /// Whether the name is evidently a host, and not a user or a database.
    is_address: bool,
    pub(super) is_http: bool,
    pub(super) ports: BTreeSet<u16>,
}

pub(super) struct Network<'a> {
    services: &'a [Service<'a>],
    /// The host names of each service, by service.
    names: BTreeMap<&'a str, BTreeSet<String>>,
    /// The host names that each service mentions, by service.
    mentions: BTreeMap<&'a str, BTreeMap<&'a str, Mention>>,
}

impl<'a> Network<'a> {
    pub(super) fn new(services: &'a [Service<'a>]) -> Self {
        let mut names: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for service in services {
            let aliases =
                service.node["networks"].entries().flat_map(|(_, network)| network["aliases"].texts());
            let others =
                ["container_name", "hostname"].into_iter().filter_map(|key| service.node[key].peek());
            let own_names =
                [service.name].into_iter().chain(aliases).chain(others).map(|name| (service.name, name));
            let link_aliases =
                service.node["links"].texts().into_iter().filter_map(|link| link.split_once(':'));
            for (owner, name) in
                own_names.chain(link_aliases).filter(|(_, name)| placeholder::first(name).is_none())
            {
                names.entry(owner).or_default().insert(name.to_ascii_lowercase());
            }
        }
        let all_names: BTreeSet<_> = names.values().flatten().map(String::as_str).collect();
        let is_name = |name: &str| all_names.contains(name);
        let mentions = services.iter().map(|s| (s.name, find_mentions(&s.configuration, is_name))).collect();
        Self { services, names, mentions }
    }

    fn names_of(&self, service: &Service<'_>) -> impl Iterator<Item = &String> {
        self.names.get(service.name).into_iter().flatten()
    }

    fn mentions_by(&self, source: &Service<'_>, target: &Service<'_>) -> Vec<&Mention> {
        let mentions = self.names_of(target).filter_map(|name| self.mentions[source.name].get(name.as_str()));
        mentions.filter(|mention| mention.is_address && source.name != target.name).collect()
    }

    /// Returns whether `text` uses a host name of `target` as a network address, such as in a URL.
    pub(super) fn has_address_of(&self, text: &str, target: &Service<'_>) -> bool {
        let is_name = |name: &str| self.names.get(target.name).is_some_and(|names| names.contains(name));
        find_mentions(&text.to_ascii_lowercase(), is_name).values().any(|mention| mention.is_address)
    }

    /// Returns the places at which other services use `target` as an address.
    pub(super) fn mentions_of(&self, target: &Service<'_>) -> Vec<&Mention> {
        self.services.iter().flat_map(|source| self.mentions_by(source, target)).collect()
    }

    /// Returns whether another service connects to `target`. A `depends_on` from a service with a different
    /// image also counts, because that image may have the address built in. It does not count if `target` is
    /// a worker.
    pub(super) fn is_addressed(&self, target: &Service<'_>) -> bool {
        let is_caller =
            |source: &Service<'_>| source.depends_on(target) && source.image_key() != target.image_key();
        !self.mentions_of(target).is_empty()
            || !images::is_worker(target.name) && self.services.iter().any(is_caller)
    }

    /// Returns whether `source` evidently needs `target`. `depends_on` counts more than a mention.
    pub(super) fn needs(&self, source: &Service<'_>, target: &Service<'_>) -> bool {
        source.depends_on(target)
            || !target.depends_on(source) && !self.mentions_by(source, target).is_empty()
    }

    /// Returns the host names by which `source` may reach `target`.
    fn links(&self, source: &Service<'_>, target: &Service<'_>) -> Vec<&String> {
        if target.is_job || source.networks().is_disjoint(&target.networks()) {
            return Vec::new();
        }
        // Link a service even to hosts that its configuration does not mention, because its code may contain
        // host names. Databases and prebuilt jobs are exceptions: they connect only to configured hosts.
        let is_open = source.backing_port().is_none() && (!source.is_job || source.is_built());
        let is_usable = |name: &&String| {
            let mention = self.mentions[source.name].get(name.as_str());
            let is_service_name = name.eq_ignore_ascii_case(target.name);
            mention.is_some_and(|mention| is_open || mention.is_address)
                || is_service_name && source.depends_on(target)
                || is_open && source.name != target.name && (is_service_name || source.is_built())
        };
        self.names_of(target).filter(is_usable).collect()
    }

    /// Returns the project that each host name of `group` leads to.
    pub(super) fn links_of(
        &self,
        group: &Group<'_>,
        groups: &'a [Group<'a>],
    ) -> BTreeMap<&str, &'a Group<'a>> {
        let mut links = BTreeMap::new();
        for target in groups {
            let primary = target.primary();
            let is_caller = |source: &&&Service<'_>| {
                source.name != primary.name && !(group.has(primary) && source.is_job)
            };
            let names =
                group.services.iter().filter(is_caller).flat_map(|source| self.links(source, primary));
            // A service may also call itself by name.
            let own_names = self.names_of(primary).filter(|name| {
                group.has(primary)
                    && self.mentions[primary.name].get(name.as_str()).is_some_and(|m| m.is_http)
            });
            for name in names.chain(own_names) {
                links.entry(name.as_str()).or_insert(target);
            }
        }
        links
    }

    /// Notes the host names of further processes that no longer lead to them.
    pub(super) fn note_lost_names(
        &self,
        draft: &mut Draft,
        group: &Group<'_>,
        service: &Service<'_>,
        process: &str,
    ) {
        let is_caller = |source: &&Service<'_>| {
            !self.mentions_by(source, service).is_empty() || source.depends_on(service) && !group.has(source)
        };
        for source in self.services.iter().filter(is_caller) {
            if !group.has(source) || process != service.name || self.names_of(service).count() > 1 {
                draft.add_note(format!(
                    "{} refers to {}, which only the processes of its own project reach, at the host name {process}.",
                    source.name, service.name
                ));
            }
        }
    }
}

/// Writes `[network]` of all projects.
pub(super) fn add_links(
    drafts: &mut [Draft],
    context: &Context<'_>,
    groups: &[Group<'_>],
    links: &[BTreeMap<&str, &Group<'_>>],
) {
    let mut callers: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for ((draft, group), links) in drafts.iter_mut().zip(groups).zip(links) {
        for (name, target) in links {
            let has_sibling = draft.section("processes").len() > 1;
            if draft.get("processes", name).is_some() {
                if target.project != group.project || !has_sibling {
                    draft.add_note(format!(
                        "The host name {name} leads nowhere, because a process has that name."
                    ));
                }
                continue;
            }
            let allowed = callers.entry(&target.project).or_default();
            let is_full = draft.section("network.links").len().max(allowed.len()) >= MAX_LINKS;
            if is_full || !is_host_name(name) {
                let reason = if is_full { "there are too many links" } else { "it is not a valid host name" };
                draft.add_note(format!("The link to {name} was skipped: {reason}."));
                continue;
            }
            draft.set("network.links", name, target.project.as_str());
            allowed.insert(&group.project);
            for key in ["container_name", "hostname"].map(|key| &target.primary().node[key]) {
                if key.peek().is_some_and(|other| other.eq_ignore_ascii_case(name)) {
                    key.mark_used();
                }
            }
        }
    }
    for (draft, group) in drafts.iter_mut().zip(groups) {
        let callers = callers.remove(group.project.as_str()).unwrap_or_default();
        // Otherwise the link would make it private.
        let has_default_address_only = draft.get("routes", "domains").is_none() && !draft.is_closed;
        if !callers.is_empty() && has_default_address_only && exposure::serves_http(context, group.primary())
        {
            draft.set("routes", "public", true);
        }
        draft.extend("network", "allow", callers);
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn is_host_name(name: &str) -> bool {
    name.len() <= 63
        && name.chars().all(is_name_char)
        && name.trim_matches(['-', '_', '.']) == name
        && !name.is_empty()
}

fn find_mentions(text: &str, is_name: impl Fn(&str) -> bool) -> BTreeMap<&str, Mention> {
    let mut mentions: BTreeMap<_, Mention> = BTreeMap::new();
    let mut end = 0;
    while let Some(start) = text[end..].find(is_name_char).map(|offset| end + offset) {
        end = text[start..].find(|c| !is_name_char(c)).map_or(text.len(), |length| start + length);
        let (before, name, after) = (&text[..start], &text[start..end], &text[end..]);
        let after = after.get(..MAX_LOGIN_BYTES).unwrap_or(after);
        // In `postgres://postgres:123@db`, only `db` is a host.
        let next_word = after
            .strip_prefix(':')
            .and_then(|rest| rest.split(['/', ' ', '\n', ',', '"', '\'', ';', '?']).next());
        if !is_name(name) || after.starts_with("://") || next_word.is_some_and(|word| word.contains('@')) {
            continue;
        }
        let is_http = before.ends_with("http://");
        let port = next_word.and_then(values::port);
        let key = before.trim_end_matches(['=', ' ', ':', '"']);
        let is_host_key = ["host", "hostname", "hosts", "addr", "address", "server", " -h"]
            .iter()
            .any(|word| key.ends_with(word));
        let mention = mentions.entry(name).or_default();
        mention.is_address |=
            port.is_some() || before.ends_with("//") || before.ends_with('@') || is_host_key;
        mention.is_http |= is_http;
        mention.ports.extend(port);
    }
    mentions
}
