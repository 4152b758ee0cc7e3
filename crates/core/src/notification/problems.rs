//! Builds the notifications for problems that no dedicated event reports.

use super::{MAX_LINE_CHARS, cluster_notification};
use crate::model::{ClusterState, Millis, Notification, ProblemNotice, Topic};
use crate::text::sanitize;

const MAX_FURTHER_PROBLEMS: usize = 10;

/// Combines several notices into one notification. All notices must have the same project and environment.
pub(crate) fn for_problems(
    state: &ClusterState,
    wall_time: Millis,
    topic: Topic,
    notices: &[ProblemNotice],
) -> Option<Notification> {
    let (first, others) = notices.split_first()?;
    let label = match (topic == Topic::Resolved, first.is_warning) {
        (true, _) => "No longer a problem",
        (false, true) => "Warning",
        (false, false) => "Problem",
    };
    let next =
        |notice: &ProblemNotice| (topic != Topic::Resolved).then(|| format!("Next: {}", notice.command));
    let mut lines = Vec::from_iter(next(first));
    for other in others.iter().take(MAX_FURTHER_PROBLEMS) {
        lines.push(format!("{label}: {}", other.text));
        lines.extend(next(other));
    }
    if others.len() > MAX_FURTHER_PROBLEMS {
        lines.push(format!("And {} more.", others.len() - MAX_FURTHER_PROBLEMS));
    }
    Some(Notification {
        project: first.project.clone(),
        environment: first.environment.clone(),
        details: lines.iter().map(|line| sanitize(line, MAX_LINE_CHARS)).collect(),
        ..cluster_notification(state, wall_time, topic, &format!("{label}: {}", first.text))
    })
}
