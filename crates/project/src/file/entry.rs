//! Reads the values of a `temps.toml` whose keys and types [`schema`](super::schema) has checked, and reports
//! problems at their position in the file.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use serde::de::DeserializeOwned;
use temps_core::model::Millis;
use temps_core::text::parse::{ParseError, duration};
use toml::Spanned;
use toml::de::{DeString, DeValue};

use super::amount;
use super::problem::Problem;
use super::schema::{self, Key};
use crate::names;

/// A section, a value or a user-defined name in the file. A missing entry reads as empty.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    source: Source<'a>,
    /// The keys that this section, or each section in it, may have.
    keys: &'static [Key],
    problems: &'a RefCell<Vec<Problem>>,
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Missing,
    Name(&'a Spanned<DeString<'a>>),
    Value(&'a Spanned<DeValue<'a>>),
}

impl<'a> Entry<'a> {
    pub(super) fn root(document: &'a Spanned<DeValue<'a>>, problems: &'a RefCell<Vec<Problem>>) -> Self {
        Self { source: Source::Value(document), keys: &schema::ROOT_KEYS, problems }
    }

    /// Returns the entry of one of this section's keys, which may be missing.
    pub(super) fn at(self, name: &str) -> Self {
        let key = self.keys.iter().find(|key| key.name == name).expect("only keys of the schema are read");
        let value = self.value().and_then(|value| value.as_table()?.get(name));
        Self { source: value.map_or(Source::Missing, Source::Value), keys: key.kind.keys(), ..self }
    }

    /// Returns the entry of a key that the file sets.
    pub(super) fn get(self, name: &str) -> Option<Self> {
        Some(self.at(name)).filter(|entry| entry.value().is_some())
    }

    /// Returns the names and values of a table with user-defined keys.
    pub(super) fn entries(self) -> impl Iterator<Item = (Self, Self)> {
        self.value().and_then(DeValue::as_table).into_iter().flatten().map(move |(name, value)| {
            (Self { source: Source::Name(name), ..self }, Self { source: Source::Value(value), ..self })
        })
    }

    pub(super) fn names(self) -> impl Iterator<Item = Self> {
        self.entries().map(|(name, _)| name)
    }

    pub(super) fn items(self) -> impl Iterator<Item = Self> {
        let items = self.value().and_then(DeValue::as_array).into_iter().flatten();
        items.map(move |item| Self { source: Source::Value(item), ..self })
    }

    pub(super) fn value(self) -> Option<&'a DeValue<'a>> {
        match self.source {
            Source::Value(value) => Some(value.get_ref()),
            Source::Missing | Source::Name(_) => None,
        }
    }

    pub(super) fn text(self) -> &'a str {
        match self.source {
            Source::Name(name) => name.get_ref(),
            Source::Missing | Source::Value(_) => self.value().and_then(DeValue::as_str).unwrap_or_default(),
        }
    }

    pub(super) fn read<T: DeserializeOwned>(self) -> Option<T> {
        let Source::Value(value) = self.source else { return None };
        Some(schema::deserialize(value).expect("a key is read as the type that the schema gives it"))
    }

    /// Returns whether a flag is set to true.
    pub(super) fn is_on(self) -> bool {
        self.read() == Some(true)
    }

    /// Returns a table of strings.
    pub(super) fn to_map(self) -> BTreeMap<String, String> {
        self.read().unwrap_or_default()
    }

    pub(super) fn duration(self) -> Option<Millis> {
        duration::parse(&schema::amount_text(self.value()?)?).ok()
    }

    pub(super) fn memory(self) -> Option<u64> {
        amount::parse_memory(self.text()).ok()
    }

    pub(super) fn cpus(self) -> Option<u32> {
        amount::parse_cpus(&schema::amount_text(self.value()?)?).ok()
    }

    pub(super) fn span(self) -> Option<Range<usize>> {
        match self.source {
            Source::Missing => None,
            Source::Name(name) => Some(name.span()),
            Source::Value(value) => Some(value.span()),
        }
    }

    pub(super) fn report(self, message: impl Into<String>) {
        self.problems.borrow_mut().push(Problem::new(self.span(), message));
    }

    pub(super) fn report_with_help(self, message: impl Into<String>, help: impl Into<String>) {
        self.problems.borrow_mut().push(Problem::new(self.span(), message).help(help));
    }

    pub(super) fn report_parse_error(self, ParseError { message, help }: ParseError) {
        self.problems.borrow_mut().push(Problem { span: self.span(), message, help });
    }

    /// Reads the name of a `subject` such as a project or a process.
    pub(super) fn name(self, subject: &str) -> String {
        if let Err(reason) = names::check(subject, self.text()) {
            self.report(reason);
        }
        self.text().to_owned()
    }

    /// Reads a command line. `subject` describes the command in error messages.
    pub(super) fn command(self, subject: &str) -> String {
        if self.text().trim().is_empty() {
            self.report(format!("{subject} is empty"));
        }
        if self.text().contains('\0') {
            self.report(format!(
                "{subject} contains a NUL character, which is not allowed in a command line"
            ));
        }
        self.text().to_owned()
    }

    pub(super) fn positive_duration(self, subject: &str) -> Option<Millis> {
        if self.duration() == Some(0) {
            self.report(format!("{subject} must be longer than 0"));
        }
        self.duration()
    }
}
