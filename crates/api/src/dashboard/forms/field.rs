//! How a field appears: its control, its label and its stored value.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use super::value::{CHECKED, Edit, Text};

/// A field whose input is parsed as `T`.
pub(in crate::dashboard) struct Field<T> {
    pub(super) controls: Vec<Control>,
    value: PhantomData<T>,
}

/// One element of a form.
#[derive(Default)]
pub(super) struct Control {
    /// The end of the control's name. The form adds the name of the field before it.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) label: String,
    pub(super) hint: String,
    pub(super) example: String,
    pub(super) values: Vec<String>,
    /// The stored values, if the field is an [`Edit`].
    pub(super) shown: Option<Vec<String>>,
    /// The value and the label of each option.
    pub(super) options: Vec<(String, String)>,
    pub(super) group: Option<Group>,
    pub(super) is_required: bool,
    pub(super) is_secret: bool,
    pub(super) is_numeric: bool,
    pub(super) is_address: bool,
    pub(super) autocomplete: Option<&'static str>,
    /// Parts of the API's messages that concern this control, including the CLI's flag for it.
    pub(super) subjects: &'static [&'static str],
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Hidden,
    Text,
    Lines,
    Time,
    Choice,
    Checkbox,
    Checkboxes,
}

/// Consecutive controls that appear under one title.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) title: String,
    pub(super) description: String,
    pub(super) is_folded: bool,
}

impl<T: Text> Field<T> {
    /// A value that comes from the page, such as the target of a button, or the state that the page showed.
    pub(in crate::dashboard) fn hidden(value: T) -> Self {
        Self::of_kind(Kind::Hidden, "").value(value)
    }

    /// A field of one line. A secret is not displayed while it is typed.
    pub(in crate::dashboard) fn text(label: impl Into<String>) -> Self {
        Self::of_kind(Kind::Text, label)
    }

    /// A field of several lines.
    pub(in crate::dashboard) fn lines(label: impl Into<String>) -> Self {
        Self::of_kind(Kind::Lines, label)
    }

    /// A date with a time of day, which is submitted as `2026-03-01T14:30:00`.
    pub(in crate::dashboard) fn time(label: impl Into<String>) -> Self {
        Self::of_kind(Kind::Time, label)
    }

    /// A choice between options, each with its value and its label.
    pub(in crate::dashboard) fn choice(
        label: impl Into<String>,
        options: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Self {
        Self::of_kind(Kind::Choice, label).with_options(options)
    }

    /// Sets the value that the field starts with.
    pub(in crate::dashboard) fn value(self, value: T) -> Self {
        self.with(|control| control.values = vec![value.format()])
    }

    fn of_kind(kind: Kind, label: impl Into<String>) -> Self {
        let (is_required, is_secret, is_address) = (T::IS_REQUIRED, T::IS_SECRET, T::IS_ADDRESS);
        Self::new(vec![Control {
            kind,
            label: label.into(),
            is_required,
            is_secret,
            is_address,
            ..Control::default()
        }])
    }
}

impl Field<bool> {
    pub(in crate::dashboard) fn checkbox(label: impl Into<String>) -> Self {
        Self::of_kind(Kind::Checkbox, label).with_options([(CHECKED, "")])
    }
}

impl Field<Vec<String>> {
    /// A checkbox for each option, which has a value and a label.
    pub(in crate::dashboard) fn checkboxes(
        label: impl Into<String>,
        options: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        checked: Vec<String>,
    ) -> Self {
        let control =
            Control { kind: Kind::Checkboxes, label: label.into(), values: checked, ..Control::default() };
        Self::new(vec![control]).with_options(options)
    }
}

impl<T> Field<BTreeMap<String, T>> {
    /// A field for each key.
    pub(in crate::dashboard) fn each(fields: impl IntoIterator<Item = (impl AsRef<str>, Field<T>)>) -> Self {
        let keyed = fields.into_iter().flat_map(|(key, field)| {
            field.with(|control| control.name = format!(".{}{}", key.as_ref(), control.name)).controls
        });
        Self::new(keyed.collect())
    }
}

impl<T> Field<T> {
    /// Remembers the value that the field starts with, so that the action knows whether it was changed.
    pub(in crate::dashboard) fn edited(self) -> Field<Edit<T>> {
        Field::new(self.with(|control| control.shown = Some(control.values.clone())).controls)
    }

    /// Adds an explanation below the field.
    pub(in crate::dashboard) fn hint(self, hint: impl AsRef<str>) -> Self {
        self.with(|control| hint.as_ref().clone_into(&mut control.hint))
    }

    /// Shows an example, or the default, while the field is empty.
    pub(in crate::dashboard) fn example(self, example: impl AsRef<str>) -> Self {
        self.with(|control| example.as_ref().clone_into(&mut control.example))
    }

    /// Makes a phone show its keyboard for digits.
    pub(in crate::dashboard) fn numeric(self) -> Self {
        self.with(|control| control.is_numeric = true)
    }

    /// Lets the browser fill the field in, for example with `username` or `current-password`.
    pub(in crate::dashboard) fn autocomplete(self, purpose: &'static str) -> Self {
        self.with(|control| control.autocomplete = Some(purpose))
    }

    /// Puts a refusal of the API beside this field if it contains one of `subjects`. A subject that is a flag
    /// of the CLI is replaced by the field's label. Neither is needed if the refusal quotes the field's value,
    /// or if the flag has the field's name.
    pub(in crate::dashboard) fn about(self, subjects: &'static [&'static str]) -> Self {
        self.with(|control| control.subjects = subjects)
    }

    /// Hides the field until the user opens `title`. The section is open if it has an error or new input.
    pub(in crate::dashboard) fn folded(self, title: impl Into<String>) -> Self {
        let group = Group { title: title.into(), description: String::new(), is_folded: true };
        self.with(|control| control.group = Some(group.clone()))
    }

    /// Shows the field under a heading.
    pub(in crate::dashboard) fn under(
        self,
        title: impl Into<String>,
        description: impl Into<String>,
    ) -> Self {
        let group = Group { title: title.into(), description: description.into(), is_folded: false };
        self.with(|control| control.group = Some(group.clone()))
    }

    /// Returns the field only if it applies to this page. Otherwise it is submitted empty.
    pub(in crate::dashboard) fn only_if(self, applies: bool) -> Self {
        if applies { self } else { Self::new(Vec::new()) }
    }

    fn with_options(self, options: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        let options: Vec<_> =
            options.into_iter().map(|(value, label)| (value.into(), label.into())).collect();
        self.with(|control| control.options.clone_from(&options))
    }

    fn with(mut self, change: impl FnMut(&mut Control)) -> Self {
        self.controls.iter_mut().for_each(change);
        self
    }

    fn new(controls: Vec<Control>) -> Self {
        Self { controls, value: PhantomData }
    }
}

impl Control {
    pub(super) fn value(&self) -> &str {
        self.values.first().map_or("", String::as_str)
    }

    /// Browsers ignore `off` on a password field, and would fill in the user's own password.
    pub(super) fn autocomplete(&self) -> &'static str {
        self.autocomplete.unwrap_or(if self.is_secret { "new-password" } else { "off" })
    }

    pub(super) fn has_value(&self, value: &str) -> bool {
        self.values.iter().any(|own| own == value)
    }

    /// Returns the option that a choice needs in addition to its own, so that the browser does not pick one for
    /// the user: a prompt, or a stored value that is no longer offered.
    pub(super) fn extra_option(&self) -> Option<&str> {
        let is_offered = self.options.iter().any(|(value, _)| value == self.value());
        match self.value() {
            _ if is_offered => None,
            "" if self.is_required && self.options.len() == 1 => None,
            "" => Some("Choose…"),
            value => Some(value),
        }
    }
}
