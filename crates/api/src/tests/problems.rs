//! Causes every kind of problem, and checks that each reader reports it as `docs/reference/problems.md` says.
//!
//! A new kind does not compile until it has a cause in [`causes`], and does not pass until it is documented.

mod causes;
mod notifications;
mod readers;
mod world;

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use temps_core::problems::ProblemKind;

use super::cluster::Cluster;
use world::World;

const DOCUMENT: &str = include_str!("../../../../docs/reference/problems.md");

/// A row of the document's tables.
struct Documented {
    kind: ProblemKind,
    severity: &'static str,
    blocks_upgrade: bool,
    /// Empty if there is no notification.
    topic: &'static str,
}

fn documented_kinds() -> Vec<Documented> {
    let mut rows = Vec::new();
    for (heading, severity) in [("Problems\n", "problem"), ("Warnings\n", "warning")] {
        let section = DOCUMENT.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
        for line in section.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<_> = line.split('|').collect();
            let [name, topic] = [cells[1], cells[3]].map(|cell| cell.split('`').nth(1).unwrap_or_default());
            let kind = ProblemKind::from_name(name).unwrap_or_else(|| panic!("{name} is not a kind"));
            rows.push(Documented { kind, severity, blocks_upgrade: cells[1].contains('*'), topic });
        }
    }
    for name in ProblemKind::NAMES {
        let count = rows.iter().filter(|row| row.kind.as_str() == *name).count();
        assert_eq!(count, 1, "docs/reference/problems.md must have one row for {name}");
    }
    rows
}

/// Runs `check` for all kinds even if some fail, because the set of failing kinds shows where the bug is.
async fn for_each_kind(check: impl AsyncFn(&Cluster, World, &Documented)) {
    let cluster = Cluster::start(3).await;
    let healthy = World::healthy(&cluster).await;
    let mut failed = Vec::new();
    for row in documented_kinds() {
        if AssertUnwindSafe(Box::pin(check(&cluster, healthy.clone(), &row))).catch_unwind().await.is_err() {
            failed.push(row.kind);
        }
    }
    assert!(failed.is_empty(), "the failures above are those of {failed:?}");
}

#[tokio::test]
async fn a_healthy_cluster_has_no_problem_and_no_warning() {
    let cluster = Cluster::start(3).await;
    assert_eq!(World::healthy(&cluster).await.problems(), []);
}

#[tokio::test]
async fn every_kind_reaches_every_reader() {
    for_each_kind(readers::check).await;
}

#[tokio::test]
async fn every_kind_sends_its_notification() {
    for_each_kind(async |_, healthy, row| notifications::check(&healthy, row)).await;
}

/// Returns three nodes. The first has a problem of this kind in its state, and the others take its uploads.
pub(super) async fn cluster_with(kind: ProblemKind) -> Cluster {
    let mut cluster = Cluster::start(3).await;
    let mut world = World::healthy(&cluster).await;
    world.cause(kind);
    let mut served = cluster.serve_state(world.state).await;
    served.nodes.extend(cluster.nodes.drain(1..));
    served
}
