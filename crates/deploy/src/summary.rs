//! Formats the summary of a finished deployment. A success is one sentence. A failure also shows the reason,
//! details and the last log lines.

use temps_core::model::Phase;
use temps_core::text;
use temps_wire::proto::{Deployment, DeploymentDetail};
use temps_wire::wording::failure::{self, Failure};
use temps_wire::wording::{releases, timings};

use crate::screen::{Screen, escape};

/// Formats the phase of a deployment. Appends ", paused" if the deployment is paused. Appends ", serves
/// again" if it was rolled back, but its release has since become the current one again.
#[must_use]
pub fn format_phase(d: &Deployment) -> String {
    let pause_suffix = if d.paused.is_empty() { "" } else { ", paused" };
    let return_suffix = if d.serves_again { ", serves again" } else { "" };
    format!("{}{pause_suffix}{return_suffix}", escape(&d.phase))
}

/// Formats the summary. `failure` is the result of [`crate::failure::fetch`].
#[must_use]
pub fn render(detail: &DeploymentDetail, failure: Option<&Failure>) -> String {
    let deployment = detail.deployment.clone().unwrap_or_default();
    match Phase::from_name(&deployment.phase) {
        Some(Phase::Succeeded) => format_success(detail, &deployment),
        Some(Phase::Watching) => format!("{} {}.", headline(&deployment), format_live(detail, None)),
        Some(Phase::RolledBack | Phase::Failed | Phase::Cancelled) => {
            failure.map(|failure| format_failure(failure) + &format_next_steps(failure)).unwrap_or_default()
        }
        Some(Phase::Superseded) => {
            format!("{} was superseded by a newer deployment and never started.", format_title(&deployment))
        }
        Some(Phase::Queued | Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Reverting)
        | None => headline(&deployment),
    }
}

/// Like [`render`], with the suggested commands completed for `screen`. The other parts of a failure stay as they
/// are, because they can quote the application.
pub(crate) fn render_for(screen: &Screen, detail: &DeploymentDetail, failure: Option<&Failure>) -> String {
    match failure {
        Some(failure) => format_failure(failure) + &screen.complete_suggestions(&format_next_steps(failure)),
        None => screen.complete_suggestions(&render(detail, None)),
    }
}

/// Formats a one-line status, such as `Deployment #42 of my-app (production) is watching.`
#[must_use]
pub fn headline(d: &Deployment) -> String {
    let state = match Phase::from_name(&d.phase) {
        Some(Phase::Succeeded | Phase::Failed) => escape(&d.phase),
        Some(phase) if phase.is_terminal() => format!("was {}", phase.as_str().replace('_', " ")),
        _ => format!("is {}", format_phase(d)),
    };
    format!("{} {state}.", format_title(d))
}

/// Formats the title, such as `Deployment #42 of my-app (production)`.
fn format_title(d: &Deployment) -> String {
    escape(&failure::deployment_summary(d).title())
}

/// Formats where and how soon the release went live, such as `r7 is live at https://example.com/ after 26s`.
#[must_use]
pub fn format_live(detail: &DeploymentDetail, urls: Option<&str>) -> String {
    let release = detail.deployment.as_ref().map(releases::name).unwrap_or_default();
    let place = urls.map(|urls| format!(" at {urls}")).unwrap_or_default();
    let time = timings::live_after_ms(detail).map(|ms| format!(" after {}", text::duration(ms)));
    format!("{release} is live{place}{}", time.unwrap_or_default())
}

fn format_success(detail: &DeploymentDetail, d: &Deployment) -> String {
    let headline = format!("{} succeeded: {}.", format_title(d), format_live(detail, None));
    let traffic = failure::traffic_summary(d).map(|traffic| format!(" {traffic}")).unwrap_or_default();
    let notes = failure::rollback_notes(detail).chain(d.caveats.iter().map(String::as_str));
    let notes: String = notes.map(|note| format!("\n{}.", escape(note))).collect();
    format!("{headline}{traffic}{notes}")
}

fn format_failure(failure: &Failure) -> String {
    let mut lines = vec![escape(&failure.text), String::new()];
    lines.extend(failure.facts.iter().map(|(name, value)| format!("  {name:<9} {}", escape(value))));
    if !failure.details.is_empty() {
        lines.push("  Details".to_owned());
        lines.extend(failure.details.iter().map(|line| format!("    {}", escape(line))));
    }
    let quote = |line: &String| format!("    | {}", escape(line));
    if let Some(response) = &failure.response {
        lines.push(format!("  {:<9} {}", "Response", escape(&response.heading)));
        lines.extend(response.body.iter().map(quote));
    }
    if !failure.earlier_errors.is_empty() {
        lines.push(format!("  {:<9} earlier in the log:", "Errors"));
        lines.extend(failure.earlier_errors.iter().map(quote));
    }
    if !failure.log.is_empty() {
        let line_count = pluralize(failure.log.len(), "line");
        lines.push(format!("  {:<9} the last {line_count} of {}:", "Log", failure.log_source));
        lines.extend(failure.log.iter().map(quote));
    }
    let note_label = if failure.log.is_empty() { "Log" } else { "" };
    lines.extend(failure.log_note.iter().map(|note| format!("  {note_label:<9} {}", escape(note))));
    lines.push(String::new());
    lines.join("\n")
}

/// Formats the end of a failure's summary. Each line starts with a line break.
fn format_next_steps(failure: &Failure) -> String {
    let mut lines = vec![String::new()];
    let retry = failure
        .retry
        .iter()
        .map(|command| format!("after `temps env set`, try again without a build: `{command}`"));
    for (index, step) in failure.next.iter().cloned().chain(retry).enumerate() {
        lines.push(format!("  {:<9} {}", if index == 0 { "Next" } else { "" }, escape(&step)));
    }
    lines.join("\n")
}

fn pluralize(n: usize, noun: &str) -> String {
    if n == 1 { noun.to_owned() } else { format!("{n} {noun}s") }
}

#[cfg(test)]
mod tests;
