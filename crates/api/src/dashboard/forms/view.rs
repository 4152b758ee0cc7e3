//! A form as it appears on a page.

use std::sync::Arc;

use askama::Template;
use sha2::{Digest, Sha256};

use super::field::{Control, Field, Group, Kind};
use super::input::{ID_FIELD, NONCE_FIELD, PAGE_FIELD, TOKEN_FIELD};
use super::refusal::Refused;
use super::value::shown_field;

/// What all forms of a page have in common.
#[derive(Clone, Default)]
pub(in crate::dashboard) struct FormContext {
    /// Empty on the pages for signing in.
    pub(in crate::dashboard) csrf_token: String,
    /// The path and the query of the page.
    pub(in crate::dashboard) page: String,
    /// The form that has just been refused, if the page is shown for that reason.
    pub(in crate::dashboard) refused: Option<Arc<Refused>>,
}

impl AsRef<Self> for FormContext {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// The button of a form, and what else concerns the form as a whole.
#[derive(Default)]
pub(in crate::dashboard) struct Button {
    label: String,
    tone: &'static str,
    accessible_name: String,
    explanation: String,
    summary: String,
    form_class: &'static str,
    path: Option<&'static str>,
    is_read_only: bool,
}

impl Button {
    pub(in crate::dashboard) fn new(label: impl Into<String>) -> Self {
        Self { label: label.into(), ..Self::default() }
    }

    /// The main action of its page.
    pub(in crate::dashboard) fn main(label: impl Into<String>) -> Self {
        Self { tone: "main", ..Self::new(label) }
    }

    /// A button that removes, replaces or rolls back. Its action has a question.
    pub(in crate::dashboard) fn danger(label: impl Into<String>) -> Self {
        Self { tone: "danger", ..Self::new(label) }
    }

    /// Gives screen readers a name that includes the target. It must contain the label.
    pub(in crate::dashboard) fn named(self, accessible_name: impl Into<String>) -> Self {
        Self { accessible_name: accessible_name.into(), ..self }
    }

    /// Adds a sentence beside the button, or as its tooltip if the form is only a button.
    pub(in crate::dashboard) fn explained(self, explanation: impl Into<String>) -> Self {
        Self { explanation: explanation.into(), ..self }
    }

    /// Hides the whole form until the user opens `summary`.
    pub(in crate::dashboard) fn folded(self, summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), ..self }
    }

    /// Sets the CSS class of the form.
    pub(in crate::dashboard) fn styled(self, form_class: &'static str) -> Self {
        Self { form_class, ..self }
    }

    /// Submits the form to a handler of its own, which needs no session.
    pub(in crate::dashboard) fn posting_to(self, path: &'static str) -> Self {
        Self { path: Some(path), ..self }
    }

    /// Shows the stored values without the button, unless the user may change them.
    pub(in crate::dashboard) fn only_if(self, may_change: bool) -> Self {
        Self { is_read_only: !may_change, ..self }
    }
}

#[derive(Template)]
#[template(path = "form.html")]
pub(in crate::dashboard) struct FormView {
    name: &'static str,
    /// The same on every rendering of the page, and different for each form on it.
    id: String,
    button: Button,
    hidden: Vec<(String, String)>,
    controls: Vec<Control>,
    /// The messages of a refusal, each with the name of its control if it has one.
    errors: Vec<(Option<String>, String)>,
}

impl askama::filters::HtmlSafe for FormView {}

/// Returns the path that accepts the form of this name.
pub(super) fn action_path(name: &str) -> String {
    format!("/forms/{name}")
}

impl FormView {
    pub(in crate::dashboard) fn new(name: &'static str, button: Button) -> Self {
        Self { name, id: String::new(), button, hidden: Vec::new(), controls: Vec::new(), errors: Vec::new() }
    }

    pub(in crate::dashboard) fn with_field<T>(mut self, name: &str, field: Field<T>) -> Self {
        for mut control in field.controls {
            control.name.insert_str(0, name);
            match control.kind {
                Kind::Hidden => self.hidden.push((control.name.clone(), control.value().to_owned())),
                _ => self.controls.push(control),
            }
        }
        self
    }

    /// Completes the form. If it is the one that was refused, it gets the user's input and the errors.
    pub(in crate::dashboard) fn on_page(mut self, context: &FormContext) -> Self {
        let identity =
            Sha256::digest(format!("{:?}", (&self.hidden, &self.button.summary, &self.button.label)));
        self.id = format!("{}-{}", self.name, hex::encode(&identity[..6]));
        // A form that is only a button has no place for a message, so the page shows that at its top.
        let refused = context.refused.as_ref().filter(|_| !self.controls.is_empty());
        if let Some(refused) = refused.filter(|refused| self.is_alone() || refused.form_id() == self.id) {
            self.errors = refused.restore(&mut self.controls);
        }
        for control in &self.controls {
            let shown = control.shown.iter().flatten();
            self.hidden.extend(shown.map(|value| (shown_field(&control.name), value.clone())));
        }
        let nonce = format!("{:032x}", rand::random::<u128>());
        let own_fields = [
            (TOKEN_FIELD, &context.csrf_token),
            (NONCE_FIELD, &nonce),
            (PAGE_FIELD, &context.page),
            (ID_FIELD, &self.id),
        ];
        self.hidden.extend(own_fields.map(|(name, value)| (name.to_owned(), value.clone())));
        self
    }

    /// Whether this is the only form of its page, as each form without a session is.
    fn is_alone(&self) -> bool {
        self.button.path.is_some()
    }

    fn starts_with_focus(&self, control: &Control) -> bool {
        self.is_alone()
            && self.errors.is_empty()
            && self.controls.first().is_some_and(|first| first.name == control.name)
    }

    fn path(&self) -> String {
        self.button.path.map_or_else(|| action_path(self.name), str::to_owned)
    }

    fn label_of(&self, name: &str) -> &str {
        self.controls.iter().find(|control| control.name == name).map_or("", |control| &control.label)
    }

    fn groups(&self) -> impl Iterator<Item = (Option<&Group>, &[Control])> {
        self.controls
            .chunk_by(|a, b| a.group == b.group)
            .map(|controls| (controls[0].group.as_ref(), controls))
    }

    /// Whether a folded group starts open. Secrets must be typed again, so a refused form opens their groups.
    fn is_open(&self, controls: &[Control]) -> bool {
        let needs_attention = |control: &Control| {
            control.error.is_some()
                || control.is_secret
                || control.values.iter().any(|value| !value.is_empty())
        };
        !self.errors.is_empty() && controls.iter().any(needs_attention)
    }
}
