use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use temps_core::command::{Command, Observation};
use temps_core::model::{
    Artifact, ClusterState, Endpoint, InstanceId, Millis, NodeId, ObservedState, Phase, ProcessSpec, Source,
    Spec,
};
use temps_core::plan::Plan;
use temps_core::version::FORMAT_0_17;
use temps_ledger::Ledger;
use tokio_util::sync::CancellationToken;

use super::{AUTO_UPGRADE_DELAY, Scheduler};
use crate::testing::{HANG_TIMEOUT, bootstrap_ledger, write};
use crate::{Duty, LivenessMonitor, lease};

#[tokio::test]
async fn drives_deployment_to_completion() {
    let ledger = bootstrap_ledger().await;
    let shutdown = CancellationToken::new();
    let scheduler = Scheduler::new(ledger.clone());
    let task = tokio::spawn(scheduler.run(shutdown.clone()));
    let mut spec = Spec::default();
    spec.rollback.watch = 10;
    let web = ProcessSpec { command: "./web".to_owned(), http: true, instances: 1, ..ProcessSpec::default() };
    spec.processes.insert("web".to_owned(), web);
    write(
        &ledger,
        Command::Deploy {
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: Artifact::bundle("a".repeat(64), 1) },
            spec,
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        },
    )
    .await;

    let mut changes = ledger.changes();
    let wait_for_instance = changes.wait_for(|_| !ledger.state().instances.is_empty());
    tokio::time::timeout(HANG_TIMEOUT, wait_for_instance).await.unwrap().unwrap();
    let ready_report = Observation::Instance {
        instance: InstanceId(1),
        observed: ObservedState::Ready,
        endpoint: Some(Endpoint { address: "127.0.0.1:1".to_owned(), incarnation: "1".to_owned() }),
        attempts: 2,
        last_check: None,
        log_tail: Vec::new(),
        exit: None,
    };
    let applied_report = Observation::Applied { index: u64::MAX };
    for (seq, observation) in [(1, ready_report), (2, applied_report.clone())] {
        let observations = vec![observation];
        write(&ledger, Command::Report { node: NodeId(1), boot: 1, seq, observations }).await;
    }
    // The edge can acknowledge the new route only after the instance has been added to routing.
    let wait_for_routing = changes.wait_for(|_| ledger.state().instances[&InstanceId(1)].admitted.is_some());
    tokio::time::timeout(HANG_TIMEOUT, wait_for_routing).await.unwrap().unwrap();
    write(&ledger, Command::Report { node: NodeId(1), boot: 1, seq: 3, observations: vec![applied_report] })
        .await;

    let wait_for_completion =
        changes.wait_for(|_| ledger.state().deployments.values().all(|d| d.phase.is_terminal()));
    tokio::time::timeout(HANG_TIMEOUT, wait_for_completion).await.unwrap().unwrap();
    let phases: Vec<_> = ledger.state().deployments.values().map(|d| d.phase).collect();
    assert_eq!(phases, [Phase::Succeeded]);
    shutdown.cancel();
    task.await.unwrap();
}

#[tokio::test]
async fn upgraded_cluster_can_be_downgraded_for_the_whole_delay() {
    let ledger = bootstrap_ledger().await;
    let mut state = ClusterState::clone(&ledger.state());
    let mut scheduler = Scheduler::new(ledger);
    state.version = FORMAT_0_17;
    for (version, is_newer) in [("0.17.0", false), (env!("CARGO_PKG_VERSION"), true)] {
        state.nodes.get_mut(&NodeId(1)).unwrap().version = version.to_owned();
        assert!(!scheduler.is_upgrade_due(&state), "{version}");
        if let Some((_, since)) = &mut scheduler.upgradable_since {
            *since -= AUTO_UPGRADE_DELAY;
        }
        assert_eq!(scheduler.is_upgrade_due(&state), is_newer, "{version}");
    }
}

/// The test runtime is single-threaded, so running the planner inline would block every other task.
#[tokio::test]
async fn liveness_is_recorded_while_the_planner_is_busy() {
    static PLANNING: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());
    fn slow_planner(_: &ClusterState, _: Millis) -> Plan {
        let (others_ran, condvar) = &PLANNING;
        let mut others_ran = others_ran.lock();
        condvar.wait_while_for(&mut others_ran, |ran| !*ran, HANG_TIMEOUT);
        assert!(*others_ran, "planning blocked the other tasks");
        Plan::default()
    }
    let ledger = bootstrap_ledger().await;
    write(&ledger, Command::Liveness { lost: vec![NodeId(1)], returned: vec![] }).await;
    let mut scheduler = Scheduler::new(ledger.clone());
    scheduler.planner = slow_planner;
    let other_task = async {
        LivenessMonitor::new(ledger.clone(), Duration::from_secs(15)).tick().await.unwrap();
        assert_eq!(ledger.state().up_nodes().count(), 1);
        *PLANNING.0.lock() = true;
        PLANNING.1.notify_all();
    };
    tokio::join!(scheduler.tick(), other_task).0.unwrap();
}

#[tokio::test]
async fn environment_that_cannot_be_planned_is_a_problem_until_it_can() {
    fn failing_planner(_: &ClusterState, _: Millis) -> Plan {
        let mut plan = Plan::default();
        plan.failures.push(("shop (production)".to_owned(), "a bug".to_owned()));
        plan
    }
    let ledger = bootstrap_ledger().await;
    let mut scheduler = Scheduler::new(ledger.clone());
    let working_planner = std::mem::replace(&mut scheduler.planner, failing_planner);
    scheduler.tick().await.unwrap();
    assert_eq!(ledger.tasks().failures()["the planning of shop (production)"].reason, "a bug");
    scheduler.planner = working_planner;
    scheduler.tick().await.unwrap();
    assert!(ledger.tasks().failures().is_empty());
}

#[tokio::test]
async fn node_is_lost_after_lease_and_returns_on_contact() {
    let ledger = bootstrap_ledger().await;
    let lease = Duration::from_secs(10);
    let time_since_contact = |n1_secs, n2_secs| {
        BTreeMap::from([(NodeId(1), Duration::from_secs(n1_secs)), (NodeId(2), Duration::from_secs(n2_secs))])
    };
    let n1_silent_for = |seconds| time_since_contact(seconds, 0);
    let command = lease::liveness_change(&ledger.state(), NodeId(9), &time_since_contact(11, 11), lease);
    assert_eq!(command, None, "a leader without a quorum should not mark nodes as lost");
    assert_eq!(lease::liveness_change(&ledger.state(), NodeId(9), &n1_silent_for(9), lease), None);
    let mark_lost_command = lease::liveness_change(&ledger.state(), NodeId(9), &n1_silent_for(11), lease);
    assert_eq!(mark_lost_command, Some(Command::Liveness { lost: vec![NodeId(1)], returned: vec![] }));
    write(&ledger, mark_lost_command.unwrap()).await;
    assert_eq!(lease::liveness_change(&ledger.state(), NodeId(9), &n1_silent_for(7), lease), None);
    let mark_up_command = lease::liveness_change(&ledger.state(), NodeId(9), &n1_silent_for(1), lease);
    assert_eq!(mark_up_command, Some(Command::Liveness { lost: vec![], returned: vec![NodeId(1)] }));
}

#[tokio::test]
async fn lost_node_returns_when_it_becomes_leader() {
    let ledger = bootstrap_ledger().await;
    write(&ledger, Command::Liveness { lost: vec![NodeId(1)], returned: vec![] }).await;
    // The leader does not track the time since its last contact with itself.
    let mark_up_command =
        lease::liveness_change(&ledger.state(), NodeId(1), &BTreeMap::new(), Duration::from_secs(10));
    assert_eq!(mark_up_command, Some(Command::Liveness { lost: vec![], returned: vec![NodeId(1)] }));
}
