//! What a test says about one form.

use std::time::{Duration, Instant};

use serde_json::Value;
use temps_tests::error::{Result, TestError};

use super::Walk;

/// A string, or a function for one that differs between the steps.
pub(crate) trait Text {
    fn get(&self) -> Result<String>;
}

impl Text for &str {
    fn get(&self) -> Result<String> {
        Ok((*self).to_owned())
    }
}

impl Text for String {
    fn get(&self) -> Result<String> {
        Ok(self.clone())
    }
}

impl Text for &String {
    fn get(&self) -> Result<String> {
        Ok((*self).clone())
    }
}

impl<F: Fn() -> Result<String>> Text for F {
    fn get(&self) -> Result<String> {
        self()
    }
}

type Step<'a, T = ()> = Box<dyn Fn() -> Result<T> + 'a>;
type Predicate<'a> = Box<dyn Fn(&Value) -> bool + 'a>;
pub(super) type Fields<'a> = Vec<(&'a str, Box<dyn Text + 'a>)>;

#[must_use = "a case does nothing until `run`"]
pub(crate) struct Case<'a> {
    pub(super) walk: &'a Walk,
    pub(super) form: &'static str,
    pub(super) reach: Step<'a>,
    pub(super) hidden: Fields<'a>,
    pub(super) button: &'a str,
    pub(super) valid: Fields<'a>,
    pub(super) invalid: Vec<Invalid<'a>>,
    pub(super) accepts_any_text: bool,
    pub(super) acts_untouched: bool,
    pub(super) needs_no_role: bool,
    pub(super) question: Option<Box<dyn Text + 'a>>,
    pub(super) notice: Option<Box<dyn Text + 'a>>,
    pub(super) shown: Vec<Box<dyn Text + 'a>>,
    pub(super) filtered_out: Option<&'a str>,
    pub(super) read: Option<Step<'a, Value>>,
    pub(super) expected: Option<Predicate<'a>>,
    pub(super) check: Option<Step<'a>>,
    pub(super) undo: Option<Step<'a>>,
    pub(super) timeout: Duration,
}

/// Input that replaces some of the valid values, and the refusal that it causes.
pub(super) struct Invalid<'a> {
    pub(super) values: Vec<(&'a str, &'a str)>,
    pub(super) field: &'a str,
    pub(super) message: &'a str,
}

impl<'a> Case<'a> {
    pub(super) fn new(walk: &'a Walk, form: &'static str, reach: Step<'a>) -> Self {
        Self {
            walk,
            form,
            reach,
            hidden: Vec::new(),
            button: "",
            valid: Vec::new(),
            invalid: Vec::new(),
            accepts_any_text: false,
            acts_untouched: false,
            needs_no_role: false,
            question: None,
            notice: None,
            shown: Vec::new(),
            filtered_out: None,
            read: None,
            expected: None,
            check: None,
            undo: None,
            timeout: Duration::from_secs(30),
        }
    }

    /// Selects among forms of the same name by a hidden field.
    pub(crate) fn having(mut self, field: &'a str, value: impl Text + 'a) -> Self {
        self.hidden.push((field, Box::new(value)));
        self
    }

    /// Selects among forms of the same name by a part of the button's label or accessible name.
    pub(crate) fn button(self, button: &'a str) -> Self {
        Self { button, ..self }
    }

    /// Sets a valid value. A checkbox takes `on` or nothing, and a group of them its values, separated by spaces.
    pub(crate) fn fill(mut self, field: &'a str, value: impl Text + 'a) -> Self {
        self.valid.push((field, Box::new(value)));
        self
    }

    /// Adds an attempt in which `field` has an invalid value, and gets an error that contains `message`.
    pub(crate) fn invalid(self, field: &'a str, value: &'a str, message: &'a str) -> Self {
        self.invalid_with(&[(field, value)], field, message)
    }

    /// Like [`Self::invalid`], but replaces any of the valid values.
    pub(crate) fn invalid_with(
        mut self,
        values: &[(&'a str, &'a str)],
        field: &'a str,
        message: &'a str,
    ) -> Self {
        self.invalid.push(Invalid { values: values.to_vec(), field, message });
        self
    }

    /// States that no text is invalid, as in a search.
    pub(crate) fn accepts_any_text(self) -> Self {
        Self { accepts_any_text: true, ..self }
    }

    /// States that the defaults of the fields are a complete request, so that the untouched form acts on purpose.
    pub(crate) fn acts_untouched(self) -> Self {
        Self { acts_untouched: true, ..self }
    }

    /// States that the form needs no role, because it concerns the user's own account.
    pub(crate) fn needs_no_role(self) -> Self {
        Self { needs_no_role: true, ..self }
    }

    /// Expects a question that contains `text`, which should name the target.
    pub(crate) fn asks(self, text: impl Text + 'a) -> Self {
        Self { question: Some(Box::new(text)), ..self }
    }

    /// Expects a notice of success that contains `text`.
    pub(crate) fn says(self, text: impl Text + 'a) -> Self {
        Self { notice: Some(Box::new(text)), ..self }
    }

    /// Expects `text` on the resulting page, for a result that is not a notice.
    pub(crate) fn shows(mut self, text: impl Text + 'a) -> Self {
        self.shown.push(Box::new(text));
        self
    }

    /// Expects that a filter removes `text` from its page.
    pub(crate) fn hides(self, text: &'a str) -> Self {
        Self { filtered_out: Some(text), ..self }
    }

    /// Reads the state that the form changes: the part at a JSON pointer of a command's output. It must not change
    /// by itself.
    pub(crate) fn reads(self, command: &[&'a str], pointer: &'a str) -> Self {
        let (cli, command) = (&self.walk.cli, command.to_vec());
        self.reads_with(move || {
            let output = cli.json(&command)?;
            output
                .pointer(pointer)
                .cloned()
                .ok_or_else(|| TestError::new(format!("no {pointer} in {output}")))
        })
    }

    pub(crate) fn reads_with(self, read: impl Fn() -> Result<Value> + 'a) -> Self {
        Self { read: Some(Box::new(read)), ..self }
    }

    /// Describes the state after the form has acted. Without this, it must only differ from the state before.
    pub(crate) fn expects(self, is_expected: impl Fn(&Value) -> bool + 'a) -> Self {
        Self { expected: Some(Box::new(is_expected)), ..self }
    }

    /// Runs further checks each time that the form has acted. The browser is still on the resulting page.
    pub(crate) fn then(self, check: impl Fn() -> Result + 'a) -> Self {
        Self { check: Some(Box::new(check)), ..self }
    }

    /// Undoes the effect with a command. This runs once, so the effect remains after the case.
    pub(crate) fn undo(self, command: &[&'a str]) -> Self {
        let (cli, command) = (&self.walk.cli, command.to_vec());
        self.undo_with(move || cli.text(&command).map(drop))
    }

    pub(crate) fn undo_with(self, undo: impl Fn() -> Result + 'a) -> Self {
        Self { undo: Some(Box::new(undo)), ..self }
    }

    /// Sets how long the form may take to appear, to respond, and to have its effect.
    pub(crate) fn within(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Takes the form through all steps. [`Walk::finish`] reports a failure.
    pub(crate) fn run(self) {
        let started = Instant::now();
        self.walk.record(self.form, started, self.run_steps());
    }
}
