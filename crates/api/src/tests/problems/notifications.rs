//! Checks which notifications a problem queues for a channel that subscribes to everything.

use temps_core::model::{Notification, Topic};
use temps_core::problems::{Announcement, Problem, ProblemKind};

use super::Documented;
use super::world::{MINUTE, World};

pub(super) fn check(healthy: &World, row: &Documented) {
    let mut begun = healthy.clone();
    begun.cause(row.kind);
    let mut lasting = begun.clone();
    lasting.record_for(5 * MINUTE);
    let problem = lasting.problem(row.kind);
    match row.kind.announcement() {
        Announcement::Notice => return check_notice(healthy, begun, &lasting, row),
        Announcement::Event(topic) => {
            assert_eq!(topic.as_str(), row.topic);
            let topics: Vec<_> = lasting.state.notifications.queue.values().map(|n| n.topic).collect();
            // Expect nothing in the queue without a quorum. A node then sends the notification directly.
            let expected = usize::from(row.kind != ProblemKind::NoQuorum);
            assert_eq!(
                topics.iter().filter(|sent| **sent == topic).count(),
                expected,
                "{topic:?} in {topics:?}"
            );
        }
        Announcement::Status | Announcement::OnRequest => assert_eq!(row.topic, ""),
    }
    assert!(notices(&lasting, &problem).is_empty(), "{problem:?} has an undocumented notification");
}

fn check_notice(healthy: &World, mut begun: World, lasting: &World, row: &Documented) {
    let problem = lasting.problem(row.kind);
    let topics =
        |world: &World| notices(world, &problem).iter().map(|n| n.topic.as_str()).collect::<Vec<_>>();
    assert_eq!(topics(lasting), [row.topic], "{problem:?} in {:?}", lasting.state.notifications.queue);
    let notice = notices(lasting, &problem)[0];
    assert!(notice.details.contains(&format!("Next: {}", problem.command)), "{notice:?}");
    assert_eq!((notice.project.as_str(), notice.environment.as_str()), problem.owner.names(&lasting.state));

    let topics_after_end = |broken: &World| {
        let mut repaired = healthy.clone();
        repaired.state.problems = broken.state.problems.clone();
        repaired.record_for(2 * MINUTE);
        assert_eq!(repaired.state.problems.iter().count(), 0, "records outlive their problems");
        topics(&repaired)
    };
    assert_eq!(topics_after_end(lasting), Vec::from_iter((row.severity == "problem").then_some("resolved")));

    begun.record_for(20_000);
    assert!(topics(&begun).is_empty() && topics_after_end(&begun).is_empty(), "a brief problem is announced");
}

fn notices<'a>(world: &'a World, problem: &Problem) -> Vec<&'a Notification> {
    // Compare only up to the first digit, because the rest may contain a duration that has changed since.
    let start = problem.text.split(|c: char| c.is_ascii_digit()).next().unwrap();
    let queue = world.state.notifications.queue.values();
    queue
        .filter(|n| matches!(n.topic, Topic::Problem | Topic::Warning | Topic::Resolved))
        .filter(|n| n.details.iter().chain([&n.title]).any(|line| line.contains(start)))
        .collect()
}
