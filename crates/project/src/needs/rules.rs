//! The rules that detect an application's requirements, with one file for each kind of requirement.

mod address;
mod build;
mod connection;
mod database;
mod image;
mod keys;
mod migrations;
mod names;
mod paths;
mod redis;
mod server;
mod settings;
mod storage;
mod workers;

use std::collections::BTreeSet;

use temps_core::model::DatabaseEngine;

use super::project::Project;
use super::variables::{Read, Variable};
use super::{NamedVariable, Need, Remedy, Report};
use crate::pattern::{capture, is_match};

/// The rules, in running order. Order matters: a rule skips variables that an earlier rule has handled.
const RULES: [fn(&Project<'_>, &mut Findings); 11] = [
    server::check,
    image::check,
    database::check,
    redis::check,
    storage::check,
    migrations::check,
    workers::check,
    keys::check,
    address::check,
    settings::check,
    build::check,
];
const MAX_NEEDS: usize = 100;
const MAX_UNREAD_FILES: usize = 20;

/// The results of the rules that have run so far.
#[derive(Debug, Default)]
struct Findings {
    report: Report,
    dismissed: BTreeSet<String>,
    /// The variables that a rule has handled, and that later rules skip.
    claimed: BTreeSet<String>,
    /// The database that the application uses or should use.
    store: Option<Store>,
    /// Whether Redis or Valkey is configured or proposed, so that workers have a broker.
    has_queue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Store {
    Postgres,
    Sqlite,
    Other,
}

pub(super) fn apply(project: &Project<'_>) -> Report {
    let mut findings =
        Findings { dismissed: project.input.file.ignored_needs.clone(), ..Findings::default() };
    let is_static_site = project.dockerfile.image.base.starts_with("nginx");
    if is_static_site {
        storage::check_declared_volumes(project, &mut findings);
        build::check_unstarted_server(project, &mut findings);
    } else {
        RULES.iter().for_each(|rule| rule(project, &mut findings));
        findings.report.variables = remaining_variables(project, &findings);
    }
    names::check(project, &mut findings);
    for (path, reason) in project.unread_files.iter().take(MAX_UNREAD_FILES) {
        findings.note(format!("{path} could not be read, so needs may be missing: {reason}"));
    }
    findings.report
}

fn remaining_variables(project: &Project<'_>, findings: &Findings) -> Vec<NamedVariable> {
    let answers = findings.remedies().filter(|remedy| !matches!(remedy, Remedy::Value { .. }));
    let answered = BTreeSet::from_iter(answers.filter_map(Remedy::variable));
    let remaining = project.variables.values().filter(|variable| {
        variable.is_named(r"^[A-Z0-9_]+$")
            && !answered.contains(&*variable.name)
            && !project.is_set(&variable.name)
    });
    let describe = |variable: &Variable<'_>| {
        // Copy only boolean values. Any other value may be a secret, whatever the variable's name.
        let switch = variable.stated().find(|stated| is_match(r"(?i)^(true|false|0|1)$", &stated.value));
        let example = switch.or(variable.examples.first());
        let file = example.map(|example| example.path).or(variable.reads.first().map(|read| &*read.place))?;
        let stated_value = example.map(|_| switch.map(|stated| stated.value.clone()).unwrap_or_default());
        Some(NamedVariable { name: variable.name.clone(), file: file.to_owned(), stated_value })
    };
    remaining.filter_map(describe).collect()
}

impl Findings {
    fn add(&mut self, need: Need) {
        self.claimed.extend(need.remedies.iter().filter_map(Remedy::variable).map(str::to_owned));
        if !self.dismissed.contains(&need.name) && self.report.needs.len() < MAX_NEEDS {
            self.report.needs.push(need);
        }
    }

    fn note(&mut self, note: impl Into<String>) {
        self.report.notes.push(note.into());
    }

    fn remedies(&self) -> impl Iterator<Item = &Remedy> {
        self.report.needs.iter().flat_map(|need| &need.remedies)
    }

    /// Returns the variable that gets the URL of the proposed PostgreSQL database.
    fn postgres_variable(&self) -> Option<&str> {
        self.remedies()
            .find(|remedy| matches!(remedy, Remedy::Database { engine: DatabaseEngine::Postgres, .. }))?
            .variable()
    }

    /// Returns the variables that are not set and that no rule has handled yet.
    fn open_variables<'a>(&self, project: &'a Project<'a>) -> Vec<&'a Variable<'a>> {
        let is_open = |name: &String| !self.claimed.contains(name) && !project.is_set(name);
        project.variables.values().filter(|variable| is_open(&variable.name)).collect()
    }
}

impl Variable<'_> {
    /// Returns a need that is named after this variable.
    fn need(&self, summary: &str, remedy: Remedy) -> Need {
        Need::new(&self.name, summary, self.evidence()).with([remedy])
    }

    fn set_to(&self, value: &str) -> Remedy {
        Remedy::set("env", &self.name, value)
    }

    fn derive_from(&self, template: &str) -> Remedy {
        Remedy::set("derived_env", &self.name, template)
    }

    fn ask(&self) -> Remedy {
        Remedy::Value { variable: self.name.clone() }
    }

    fn is_on_by_default(&self) -> bool {
        self.default_value().is_some_and(|value| ["true", "1", "yes", "on"].contains(&&*value.to_lowercase()))
    }

    /// Returns a remedy that sets this flag to true, spelled as the application expects (`1`, `yes`, ...).
    fn switch_on(&self) -> Remedy {
        let compared = |read: &Read| {
            capture(r#"(?i)(?:==|in) *[(\[{]?["'](true|1|yes|on)["']"#, &read.statement).map(str::to_owned)
        };
        let is_number =
            self.is_read_like(r"\b(int|Number|parseInt)\(") || self.sample_like(r"^[01]$").is_some();
        self.set_to(
            &self.reads.iter().find_map(compared).unwrap_or(if is_number { "1" } else { "true" }.to_owned()),
        )
    }

    fn switch_off(&self) -> Remedy {
        // Use an empty value if the application does not parse the flag, since the string "false" is truthy.
        let is_unconverted = self
            .is_read_like(r"= (bool\()?((os\.)?(getenv|environ\.get)|config)\([^()]*\)\)?$")
            && !self.is_read_like(r"cast");
        let spellings = [(r#"\bint\(|["']0["']"#, "0"), (r#"["'](True|False)["']|eval\("#, "False")];
        let spelling = spellings.into_iter().find(|(statement, _)| self.is_read_like(statement));
        self.set_to(if is_unconverted { "" } else { spelling.map_or("false", |(_, value)| value) })
    }
}
