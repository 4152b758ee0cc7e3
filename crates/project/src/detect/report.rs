//! Collects what detection decided and why, for `--dry-run`, and its warnings.

use serde::Serialize;

/// One choice that detection made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Decision {
    /// What was chosen, such as `framework`, `runtime` or `start`.
    pub subject: &'static str,
    pub value: String,
    /// The file, setting or default that led to the choice.
    pub reason: String,
}

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) decisions: Vec<Decision>,
    pub(super) notes: Vec<String>,
    /// A proposed health check path, and the reason for it.
    pub(super) health_path: Option<(String, String)>,
    pub(super) concurrency: Option<u32>,
}

impl Report {
    pub(super) fn decide(
        &mut self,
        subject: &'static str,
        value: impl Into<String>,
        reason: impl Into<String>,
    ) {
        self.decisions.push(Decision { subject, value: value.into(), reason: reason.into() });
    }

    pub(super) fn warn(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// Proposes a health check path, for an application that is known not to respond to `/` with a page.
    pub(super) fn use_health_path(&mut self, path: &str, reason: impl Into<String>) {
        self.health_path = Some((path.to_owned(), reason.into()));
    }

    /// Returns the command of a step: the user's from `[build]`, or else the detected one with its reason.
    /// `None` means that there is no such step.
    pub(super) fn choose_step(
        &mut self,
        subject: &'static str,
        configured: Option<&str>,
        detected: Option<(String, String)>,
    ) -> Option<String> {
        let configured = configured.map(|command| (command.to_owned(), "[build] in temps.toml".to_owned()));
        let (command, reason) = configured.or(detected)?;
        self.decide(subject, if command.is_empty() { "none" } else { &command }, reason);
        Some(command).filter(|command| !command.is_empty())
    }
}
