//! Why a form was refused, and how that is shown beside its fields.

use std::sync::atomic::{AtomicBool, Ordering};

use tonic::{Code, Status};

use super::Form;
use super::address::without_login;
use super::field::{Control, Kind};
use super::input::{ID_FIELD, Input};
use super::value::{FieldError, shown_field};
use crate::dashboard::error_page::PageError;

/// A shorter secret is replaced in a message only where it is quoted, because it may be an ordinary word.
const MIN_UNQUOTED_SECRET_LEN: usize = 8;

/// The error of an action.
pub(in crate::dashboard) struct Refusal {
    pub(super) code: Code,
    /// Each message, with the name of its field if that is known.
    errors: Vec<(Option<String>, String)>,
}

impl Refusal {
    /// Refuses the input of one field.
    pub(in crate::dashboard) fn of_field(name: impl Into<String>, message: impl Into<String>) -> Self {
        vec![FieldError { name: name.into(), message: message.into() }].into()
    }

    /// Refuses a form because the state that its page showed has passed. `change` says what has happened.
    pub(in crate::dashboard) fn outdated(change: impl AsRef<str>) -> Self {
        let message =
            format!("Nothing was changed: {}. The page now shows the current state.", change.as_ref());
        Status::aborted(message).into()
    }

    pub(super) fn with_code(self, code: Code) -> Self {
        Self { code, ..self }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        Self { code: status.code(), errors: vec![(None, status.message().to_owned())] }
    }
}

impl From<PageError> for Refusal {
    fn from(error: PageError) -> Self {
        error.0.into()
    }
}

impl From<Vec<FieldError>> for Refusal {
    fn from(errors: Vec<FieldError>) -> Self {
        let errors = errors.into_iter().map(|error| (Some(error.name), error.message)).collect();
        Self { code: Code::InvalidArgument, errors }
    }
}

/// A refused form on its way back to its page. It contains no secret.
pub(in crate::dashboard) struct Refused {
    input: Input,
    refusal: Refusal,
    is_shown: AtomicBool,
}

impl Refused {
    pub(in crate::dashboard) fn new<F: Form>(mut input: Input, mut refusal: Refusal) -> Self {
        let secret_fields = F::FIELDS.iter().filter(|(_, is_secret)| *is_secret);
        let secrets: Vec<_> = secret_fields.flat_map(|(name, _)| input.take(name)).collect();
        for (_, message) in &mut refusal.errors {
            for secret in secrets.iter().map(|secret| secret.trim()).filter(|secret| !secret.is_empty()) {
                *message = message.replace(&format!("{secret:?}"), "\"…\"");
                if secret.len() >= MIN_UNQUOTED_SECRET_LEN {
                    *message = message.replace(secret, "…");
                }
            }
        }
        Self { input, refusal, is_shown: AtomicBool::new(false) }
    }

    pub(in crate::dashboard) fn http_status(&self) -> http::StatusCode {
        crate::http::problem::http_status(self.refusal.code).0
    }

    pub(super) fn form_id(&self) -> &str {
        self.input.get(ID_FIELD)
    }

    /// Whether a page has rendered the form with its messages.
    pub(super) fn is_shown(&self) -> bool {
        self.is_shown.load(Ordering::Relaxed)
    }

    /// Returns the refusal as one message, for a page that no longer has the form.
    pub(super) fn status(&self) -> Status {
        let messages = self.refusal.errors.iter().map(|(name, message)| match name {
            Some(name) => format!("{name}: {message}"),
            None => for_page(message),
        });
        Status::new(self.refusal.code, messages.collect::<Vec<_>>().join(" "))
    }

    /// Gives the controls the user's input and their errors. Returns all messages with their controls' names.
    pub(super) fn restore(&self, controls: &mut [Control]) -> Vec<(Option<String>, String)> {
        self.is_shown.store(true, Ordering::Relaxed);
        for control in controls.iter_mut() {
            control.values = self.input.all(&control.name).to_vec();
            if control.is_address {
                control.values.iter_mut().for_each(|value| *value = without_login(value));
            }
            // The message has reported the value that is stored now, so the next attempt may replace it.
            let is_reported = self.refusal.code == Code::Aborted
                && self.refusal.errors.iter().any(|(name, _)| name.as_ref() == Some(&control.name));
            if let Some(shown) = control.shown.as_mut().filter(|_| !is_reported) {
                *shown = self.input.all(&shown_field(&control.name)).to_vec();
            }
        }
        let mut errors = Vec::new();
        for (name, message) in &self.refusal.errors {
            let index = match name {
                Some(name) => controls.iter().position(|control| control.name == *name),
                None => concerned_control(self.refusal.code, message, controls),
            };
            let message = without_flags(message, controls);
            let name = index.map(|index| {
                controls[index].error = Some(message.clone());
                controls[index].name.clone()
            });
            errors.push((name, message));
        }
        errors
    }
}

/// Finds the control that a message of the API is about. The API's errors are only text.
fn concerned_control(code: Code, message: &str, controls: &[Control]) -> Option<usize> {
    if matches!(code, Code::Unavailable | Code::Internal | Code::DeadlineExceeded) {
        return None;
    }
    let has_subject = |control: &Control| control.subjects.iter().any(|subject| message.contains(subject));
    let has_flag = |control: &Control| flags(message).any(|flag| is_flag_of(control, flag));
    let has_key =
        |control: &Control| control.name.split_once('.').is_some_and(|(_, key)| message.contains(key));
    let has_value = |control: &Control| {
        let is_typed =
            !matches!(control.kind, Kind::Checkbox | Kind::Checkboxes) && !control.value().is_empty();
        is_typed && message.contains(&format!("{:?}", control.value().trim()))
    };
    let rules: [&dyn Fn(&Control) -> bool; 4] = [&has_flag, &has_subject, &has_value, &has_key];
    let found = rules.into_iter().find_map(|rule| controls.iter().position(rule));
    found.or((controls.len() == 1).then_some(0))
}

/// Returns a message of the API without its advice about flags, for a page that shows it outside a form.
pub(in crate::dashboard) fn for_page(message: &str) -> String {
    without_flags(message, &[])
}

/// Returns the flags of the CLI that a message names.
fn flags(message: &str) -> impl Iterator<Item = &str> {
    let words = message.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'));
    words.filter(|word| {
        word.strip_prefix("--").is_some_and(|name| name.starts_with(|c: char| c.is_ascii_lowercase()))
    })
}

fn is_flag_of(control: &Control, flag: &str) -> bool {
    control.subjects.contains(&flag) || flag[2..].replace('-', "_") == control.name
}

/// Rewrites a message, which the API words for the CLI too. A flag that has a control becomes that control's
/// label. Advice that needs any other flag, or that is a whole command with flags, is left out.
fn without_flags(message: &str, controls: &[Control]) -> String {
    let label =
        |flag: &str| controls.iter().find(|control| is_flag_of(control, flag)).map(|control| &control.label);
    let mut text = String::new();
    let clauses = message.split_inclusive("; ").flat_map(|part| part.split_inclusive(". "));
    for (index, clause) in clauses.flat_map(|part| part.split_inclusive('\n')).enumerate() {
        let mut commands = clause.split("`temps ").skip(1).filter_map(|rest| rest.split('`').next());
        let is_command = commands.any(|command| flags(command).next().is_some());
        if index > 0 && flags(clause).any(|flag| is_command || label(flag).is_none()) {
            continue;
        }
        let mut rewritten = clause.to_owned();
        for flag in flags(clause) {
            let name = format!("“{}”", label(flag).cloned().unwrap_or_else(|| flag[2..].replace('-', " ")));
            rewritten = rewritten.replace(&format!("`{flag}`"), flag).replacen(flag, &name, 1);
        }
        text.push_str(&rewritten);
    }
    text.trim_end_matches([';', ' ', '\n']).to_owned()
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::{Control, Kind, concerned_control, without_flags};

    fn controls() -> [Control; 3] {
        let control = |name: &str, label: &str, value: &str, subjects| Control {
            name: name.to_owned(),
            label: label.to_owned(),
            values: vec![value.to_owned()],
            kind: Kind::Text,
            subjects,
            ..Control::default()
        };
        [
            control("name", "Name", "a b", &[][..]),
            control("allow_private", "Allow private addresses", "", &[]),
            control("root", "Root certificate", "", &["--ca-file", "root certificate"]),
        ]
    }

    #[test]
    fn a_message_finds_its_field_and_names_no_flag() {
        for (message, field, shown) in [
            ("\"a b\" is not a valid name", Some(0), "\"a b\" is not a valid name"),
            (
                "10.0.0.1 is private; pass `--allow-private` to use it",
                Some(1),
                "10.0.0.1 is private; pass “Allow private addresses” to use it",
            ),
            ("unknown issuer; use --ca-file", Some(2), "unknown issuer; use “Root certificate”"),
            ("the root certificate has expired", Some(2), "the root certificate has expired"),
            ("it is in use; repeat the command with `--force`", None, "it is in use"),
            (
                "it exists. Run `temps x --name y` first. Nothing is lost.",
                Some(0),
                "it exists. Nothing is lost.",
            ),
            ("no; see `temps x`, or use --ca-file", Some(2), "no; see `temps x`, or use “Root certificate”"),
            ("--max-age is too long", None, "“max age” is too long"),
            ("no -----BEGIN line in xn--bcher-kva", None, "no -----BEGIN line in xn--bcher-kva"),
        ] {
            assert_eq!(concerned_control(Code::InvalidArgument, message, &controls()), field, "{message}");
            assert_eq!(without_flags(message, &controls()), shown);
        }
    }
}
