//! Builds the text of the initial `temps.toml`, with a comment that explains each line.

use std::collections::BTreeMap;

use crate::file::{self, ProjectFile};
use crate::needs::{Certainty, NamedVariable, Setting};

const HEADER: &str = "# `temps deploy --dry-run --all-settings` also shows the defaults.\n";
const VARIABLES_HEADER: &str =
    "# The project names these variables, and the list can be incomplete. Set those that production needs.
# This file gets committed, so set secrets with `temps secrets set NAME`.\n";
const NAMES_PER_LINE: usize = 4;
/// The order of the sections, by the first part of their names.
const ORDER: [&str; 10] = [
    "project",
    "build",
    "processes",
    "health",
    "release",
    "jobs",
    "volumes",
    "storage",
    "derived_env",
    "env",
];

#[derive(Clone, Debug, Default)]
pub(super) struct Document {
    lines: Vec<(Setting, String)>,
    pub(super) variables: Vec<NamedVariable>,
}

impl Document {
    /// Adds a setting, and replaces any earlier setting with the same key and certainty.
    pub(super) fn set(&mut self, setting: Setting, comment: &str) {
        self.lines.retain(|(other, _)| {
            (&other.section, &other.key, &other.certainty)
                != (&setting.section, &setting.key, &setting.certainty)
        });
        self.lines.push((setting, printable(comment)));
    }

    /// Parses the generated text. On failure, returns the message of the first validation error.
    pub(super) fn parse(&self) -> Result<ProjectFile, String> {
        let problem =
            |problems: Vec<file::Problem>| problems.into_iter().next().map(|problem| problem.message);
        file::parse(&self.text(), "production").map_err(|problems| problem(problems).unwrap_or_default())
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::from_iter(&self.lines);
        lines.sort_by_key(|(Setting { section, .. }, _)| {
            (ORDER.iter().position(|name| section.starts_with(name)), section != "processes.web", section)
        });
        let mut text = HEADER.to_owned();
        for section in lines.chunk_by(|first, second| first.0.section == second.0.section) {
            text.extend(["\n[", &section[0].0.section, "]\n"]);
            for (setting, comment) in section {
                let line = match setting.certainty {
                    Certainty::Certain => setting.line(),
                    Certainty::Waiting(_) => format!("# {}", setting.line().replace('\n', "\n# ")),
                };
                text.extend([&*line, if comment.is_empty() { "" } else { "  # " }, comment, "\n"]);
            }
        }
        if !self.variables.is_empty() {
            let has_section = lines.iter().any(|(setting, _)| setting.section == "env");
            text.extend([
                if has_section { "\n" } else { "\n[env]\n" },
                VARIABLES_HEADER,
                &self.list_variables(),
            ]);
        }
        text
    }

    /// Lists the variables as comments. A variable from an example file or another platform's file gets its
    /// own line. Variables found only in source code are mostly optional, so they share lines.
    fn list_variables(&self) -> String {
        let (mut stated, mut read) = (BTreeMap::<_, String>::new(), BTreeMap::<_, Vec<_>>::new());
        for NamedVariable { name, file, stated_value } in &self.variables {
            let file = printable(file);
            match stated_value {
                Some(value) => stated
                    .entry(file.clone())
                    .or_default()
                    .extend(["# ", name, " = \"", value, "\"  # ", &file, "\n"]),
                None => read.entry(file).or_default().push(name.as_str()),
            }
        }
        let read = read.iter().flat_map(|(file, names)| {
            names.chunks(NAMES_PER_LINE).map(move |names| format!("# {file}: {}\n", names.join(", ")))
        });
        stated.into_values().chain(read).collect()
    }
}

fn printable(comment: &str) -> String {
    comment.replace(|c: char| !c.is_ascii_graphic(), " ")
}
