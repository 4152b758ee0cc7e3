//! Finds the variables that give an application a server's address, as a URL or as its parts.

use super::Findings;
use crate::needs::Remedy;
use crate::needs::project::Project;
use crate::needs::variables::Variable;
use crate::pattern::{Pattern, capture, find, look_up};

/// Maps the suffix of a variable's name to the URL component that the variable holds.
const PARTS: [(Pattern, &str); 5] = [
    (r"^(HOST|HOSTNAME|SERVER|ADDRESS)$", "host"),
    (r"^PORT$", "port"),
    (r"^(USER|USER_?NAME)$", "user"),
    (r"^(USER_)?(PASS|PASSWD|PASSWORD|PWD|PW)$", "password"),
    (r"^(NAME|DB|DATABASE|DB_?NAME|dbName|database)$", "name"),
];
/// Matches variables for an optional second server, such as a replica.
pub(super) const SECONDARY_NAME: Pattern = r"(^|_)(DEV|LOCAL|SHADOW|REPLICAS?|READ|READONLY|LEGACY|OLD|SOURCE|SENTINEL|TLS|REST|ROOT|OVERRIDE|PATH|FILE)(_|$)";

/// Patterns that recognize the connection variables for one kind of server.
pub(super) struct Naming {
    pub(super) url_name: Pattern,
    pub(super) url_value: Pattern,
    /// Matches the name of a variable for one URL component. Captures the suffix to look up in [`PARTS`].
    pub(super) part_name: Pattern,
    /// Matches code that uses any variable as a URL component. Captures the word to look up in [`PARTS`].
    pub(super) part_statement: Option<Pattern>,
    pub(super) excluded_name: Pattern,
}

#[derive(Default)]
pub(super) struct Connection<'a> {
    pub(super) urls: Vec<&'a Variable<'a>>,
    pub(super) parts: Vec<(&'a Variable<'a>, &'static str)>,
}

impl<'a> Connection<'a> {
    pub(super) fn find(project: &'a Project<'a>, naming: &Naming) -> Self {
        let mut connection = Self::default();
        for variable in project.variables.values() {
            let is_secondary = variable.is_named(SECONDARY_NAME) && !variable.is_required();
            if is_secondary || variable.is_named(naming.excluded_name) {
                continue;
            }
            let in_statement = variable
                .reads
                .iter()
                .find_map(|read| find(naming.part_statement?, &read.statement)?.groups.into_iter().max());
            let words = capture(naming.part_name, &variable.name).into_iter().chain(in_statement);
            if variable.is_named(naming.url_name) || variable.sample_like(naming.url_value).is_some() {
                connection.urls.push(variable);
            } else if let Some(part) = words.into_iter().find_map(|word| look_up(&PARTS, word)) {
                connection.parts.push((variable, part));
            }
        }
        // If the code reads the server's URL or host, drop the component variables that it never reads. They
        // come from example files, and may only configure the database's container.
        if connection.addresses().any(|variable| !variable.reads.is_empty()) {
            connection.parts.retain(|(variable, _)| !variable.reads.is_empty());
        }
        connection
    }

    /// Returns the variables that hold the server's URL or host name.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &'a Variable<'a>> {
        let hosts = self.parts.iter().filter(|(_, part)| *part == "host").map(|(variable, _)| *variable);
        self.urls.iter().copied().chain(hosts)
    }

    pub(super) fn claim(&self, findings: &mut Findings) {
        let variables = self.urls.iter().chain(self.parts.iter().map(|(variable, _)| variable));
        findings.claimed.extend(variables.map(|variable| variable.name.clone()));
    }

    pub(super) fn is_configured(&self, project: &Project<'_>) -> bool {
        self.addresses().any(|variable| project.is_set(&variable.name))
            && self.missing_source(project).is_none()
    }

    /// Returns the name of an unset variable from which `temps.toml` derives the server's address, if any.
    pub(super) fn missing_source<'p>(&self, project: &Project<'p>) -> Option<&'p str> {
        let derived =
            self.addresses().filter(|variable| !project.input.cluster_variables.contains(&variable.name));
        let templates = derived.filter_map(|variable| project.spec.derived_variables.get(&variable.name));
        templates.filter_map(|template| capture(r"\$\{(\w+)", template)).find(|name| !project.is_set(name))
    }

    /// Returns remedies that derive the host, port and other variables from the URL in the variable `source`.
    pub(super) fn derive_parts(&self, source: &str) -> Vec<Remedy> {
        self.parts
            .iter()
            .map(|(variable, part)| variable.derive_from(&format!("${{{source}.{part}}}")))
            .collect()
    }
}

/// Filters out the remedies for variables that the user has already set.
pub(super) fn still_needed(project: &Project<'_>, remedies: Vec<Remedy>) -> impl Iterator<Item = Remedy> {
    remedies.into_iter().filter(|remedy| !remedy.variable().is_some_and(|name| project.is_set(name)))
}
