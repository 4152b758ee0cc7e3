//! Reports the progress of a cluster's recovery.

use temps_core::model::{ClusterState, Millis};
use temps_core::recovery::report::{self, Item, Progress};
use temps_wire::proto::{RecoveryItem, RecoveryReport};
use temps_wire::states::RecoveryState;

use crate::views;

pub(in crate::handlers) fn report(state: &ClusterState, now: Millis) -> Option<RecoveryReport> {
    let record = state.last_recovery.as_ref()?;
    let settings = RecoveryItem {
        kind: "settings".to_owned(),
        subject: "projects, secrets, domains and people".to_owned(),
        ..progress_view(Progress::Restored(Some(record.taken_at)))
    };
    let items = report::items(state, now).into_iter().map(|Item { kind, environment, subject, progress }| {
        let (project, environment) =
            views::project_and_environment(state, state.environments.get(&environment));
        RecoveryItem {
            kind: kind.as_str().to_owned(),
            subject,
            project,
            environment,
            ..progress_view(progress)
        }
    });
    Some(RecoveryReport {
        backup: record.backup.clone(),
        is_rehearsal: record.is_rehearsal,
        items: [settings].into_iter().chain(items).collect(),
        other_losses: report::other_losses(state, record),
    })
}

fn progress_view(progress: Progress) -> RecoveryItem {
    let is_retriable = matches!(progress, Progress::Retriable(_));
    let (state, detail, restored_to_ms) = match progress {
        Progress::Working(text) => (RecoveryState::Working, text, None),
        Progress::Blocked(text) | Progress::Retriable(text) => (RecoveryState::Blocked, text, None),
        Progress::Restored(time) => (RecoveryState::Done, "restored".to_owned(), time),
        Progress::Done(text) => (RecoveryState::Done, text.to_owned(), None),
    };
    RecoveryItem { state: state.into(), detail, restored_to_ms, is_retriable, ..RecoveryItem::default() }
}
