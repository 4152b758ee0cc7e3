//! Reports the files that were not uploaded.

use serde_json::{Value, json};
use temps_project::bundle::Bundle;

use crate::exit::Code;
use crate::job::DeployJob;
use crate::screen::{Screen, escape};

/// Maximum number of files with keys or tokens that are named.
const MAX_WARNINGS: usize = 10;

/// Warns about the files that contain a key or token of Temps, and keeps what Git ignores for a later report.
pub(super) fn record(screen: &mut Screen, job: &mut DeployJob, bundle: &Bundle) {
    job.git_ignored = bundle.git_ignored.clone();
    let (named, rest) = bundle.credentials.split_at(bundle.credentials.len().min(MAX_WARNINGS));
    for (path, credential) in named {
        let (path, credential) = (escape(&path.display().to_string()), credential.describe());
        screen.warn(&format!(
            "{path} is not uploaded, because it contains {credential}; move it out of the project"
        ));
    }
    if !rest.is_empty() {
        screen.warn(&format!("the same applies to {} more", rest.len()));
    }
    job.stored_warnings.extend(named.first().map(|(path, credential)| {
        let path = temps_project::git::sanitize(&path.display().to_string());
        format!("{path} was not deployed, because it contains {}", credential.describe())
    }));
}

/// Prints what Git's ignore rules left out if the deployment has failed, because that may be the cause.
pub(crate) fn explain_failure(screen: &mut Screen, job: &DeployJob, code: Code) {
    if matches!(code, Code::Failed | Code::RolledBack) {
        print_git_ignored(screen, job);
    }
}

/// Prints what Git's ignore rules left out, and how to include it.
pub fn print_git_ignored(screen: &mut Screen, job: &DeployJob) {
    for line in job.git_ignored.explain() {
        screen.note(&escape(&line));
    }
}

#[must_use]
pub fn to_json(bundle: &Bundle) -> Value {
    let credentials = Vec::from_iter(bundle.credentials.iter().map(|(path, _)| path.to_string_lossy()));
    json!({ "git_ignored": bundle.git_ignored.paths, "credentials": credentials })
}
