//! Single incidents in which a repair could be blocked, or could wait in silence.

use temps_core::command::{Command, JobCommand, JobOperation, Reboot};
use temps_core::model::{Instance, NodeId, Phase, ReleaseId, Schema, Topic};
use temps_core::rollout::caveats;
use temps_core::waits::WayOut;

use super::actions::{JOB, add_job, add_worker, application};
use super::day::{Day, names};
use super::rollbacks::canary;
use super::waits;
use crate::migration;
use crate::world::Behaviour;

fn serving_count(day: &Day, release: u64) -> usize {
    day.instances()
        .filter(|i| i.is_serving() && i.release == ReleaseId(release) && i.process == "web")
        .count()
}

#[test]
fn hotfix_with_fewer_instances_starts_while_all_are_unhealthy() {
    let mut day = Day::with(application(3));
    day.world.conditions.has_open_streams = true;
    day.change_behaviour(ReleaseId(1), Behaviour::NeverHealthy);
    day.run_for(20_000);
    day.deploy(application(2), Behaviour::Good);
    assert!(day.run_until(|day| serving_count(day, 2) > 0) < 8_000, "{}", day.timeline());
    day.assert_ends_with(2);
}

#[test]
fn last_migration_is_stopped_by_its_timeout_or_by_an_operator() {
    for is_cancelled in [false, true] {
        let mut spec = application(1);
        add_job(&mut spec);
        spec.schema = Some(Schema { provides: 1, min: 1, max: 1 });
        let mut day = Day::with(spec);
        (day.spec.release, day.spec.schema) =
            (Some(migration()), Some(Schema { provides: 2, min: 1, max: 2 }));
        let deployment = day.deploy_until(Behaviour::CommandHangs, Phase::Watching);
        day.run_until(|day| day.instances().any(Instance::is_one_off));
        let ((project, environment), job) = (names(), JOB.to_owned());
        day.send(Command::Jobs(JobCommand::Control {
            project,
            environment,
            job,
            operation: JobOperation::Run,
        }))
        .unwrap();
        if is_cancelled {
            day.send(Command::Cancel { deployment, basis: None }).unwrap();
        }
        let delay = day.run_until(|day| day.instances().any(|i| i.job().is_some()));
        assert!(delay < if is_cancelled { 3_000 } else { 25_000 });
        assert_eq!(day.phase(deployment), Phase::Failed);
        assert_eq!(day.roll_back(), None, "the schema of r1 may be half removed");
        let warnings = caveats::warnings(day.state(), day.environment().unwrap());
        assert!(warnings[0].contains("its migration may be incomplete"), "{warnings:?}");
        day.assert_ends_with(2);
    }
}

#[test]
fn crashing_worker_neither_delays_nor_hides_the_repair_of_web() {
    let mut spec = application(1);
    add_worker(&mut spec);
    let mut day = Day::with(spec);
    day.change_behaviour(ReleaseId(1), Behaviour::WorkerExits);
    day.run_for(75_000);
    let node = day.instances().find(|i| i.process == "web").unwrap().node;
    day.cut_power(node, 0);
    day.run_until(|day| serving_count(day, 1) == 0);
    assert!(day.run_until(|day| serving_count(day, 1) == 1) < 7_000);
    day.run_for(15_000);
    assert!(day.notifications(Topic::AppDown)[1].contains("no instance of web"));
    assert!(day.notifications(Topic::AppRecovered)[0].contains("web is serving again"));
}

#[test]
fn reboot_gets_past_a_replacement_that_started_during_an_outage() {
    let mut day = Day::with(application(1));
    let node = day.instances().next().unwrap().node;
    day.begin_outage(25_000);
    day.send(Command::Reboot(Reboot::Begin { node, force: false })).unwrap();
    assert!(day.run_until(|day| day.state().nodes[&node].rebooting.is_none()) < 60_000, "{}", day.timeline());
}

#[test]
fn drain_that_makes_no_progress_is_reported_once_with_its_way_out() {
    let mut day = Day::with(application(1));
    let digest = day.state().releases[&ReleaseId(1)].artifact.as_ref().unwrap().digest.clone();
    day.world.conditions.outdated.insert(digest);
    day.send(Command::DrainNode { node: NodeId(1) }).unwrap();
    day.run_for(300_000);
    let reports = day.notifications(Topic::Blocked);
    assert_eq!(reports.len(), 2, "{reports:?}");
    assert!(
        reports[0].contains("Process web has waited") && reports[0].contains("exit code 1"),
        "{reports:?}"
    );
    assert!(reports[1].ends_with("To end the wait: temps nodes uncordon n1"), "{reports:?}");
    day.send(Command::UncordonNode { node: NodeId(1) }).unwrap();
    day.run_for(100_000);
    assert_eq!((day.problems().len(), day.notifications(Topic::Unblocked).len()), (0, 2));
}

#[test]
fn repair_avoids_the_node_on_which_starts_fail() {
    let mut day = Day::with(application(2));
    day.change_behaviour(ReleaseId(1), Behaviour::ExitsOn(NodeId(3)));
    day.scale(3);
    assert!(day.run_until(|day| serving_count(day, 1) == 3) < 10_000);
}

#[test]
fn hanging_build_is_named_and_bypassed() {
    let mut day = Day::with_containers(application(1), &[]);
    for node in [2, 3].map(NodeId) {
        day.send(Command::CordonNode { node }).unwrap();
    }
    day.world.project = "other".to_owned();
    let hanging = day.deploy_until(Behaviour::BuildHangs, Phase::Building);
    day.world.project = "shop".to_owned();
    let hotfix = day.deploy_until(Behaviour::Good, Phase::Building);
    day.run_for(20_000);
    let wait = waits::all(day.state(), day.world.now).remove(0);
    assert_eq!(wait.blocker, "a free builder: n1 is building deployment #2");
    assert_eq!(wait.way_out, WayOut::Cancel(hanging));
    day.send(Command::UncordonNode { node: NodeId(2) }).unwrap();
    day.run_until(|day| day.phase(hotfix) == Phase::Watching);
    assert_eq!(day.phase(hanging), Phase::Building);
}

#[test]
fn scale_takes_effect_during_a_canary_step() {
    let mut day = Day::with(canary(2));
    let second = day.deploy_until(Behaviour::Good, Phase::Stepping);
    day.run_for(10_000);
    day.scale(8);
    day.run_for(10_000);
    assert_eq!((serving_count(&day, 1), serving_count(&day, 2), day.phase(second)), (8, 2, Phase::Stepping));
    day.assert_ends_with(2);
}

#[test]
fn unhealthy_old_instances_are_replaced_during_a_canary_step() {
    let mut day = Day::with(canary(2));
    let second = day.deploy_until(Behaviour::Good, Phase::Stepping);
    day.run_for(10_000);
    day.begin_outage(3_000);
    day.scale(3);
    assert!(day.run_until(|day| serving_count(day, 1) == 3) < 30_000);
    assert_eq!(day.phase(second), Phase::Stepping);
}

#[test]
fn good_deployments_are_never_a_problem() {
    for strategy_index in 0..4 {
        let mut day = Day::with(application(3));
        crate::set_strategy(&mut day.world.rng, &mut day.spec, strategy_index);
        let second = day.deploy_until(Behaviour::NeverDrains, Phase::Stepping);
        day.send(Command::DrainNode { node: NodeId(1) }).unwrap();
        day.run_until(|day| {
            assert_eq!(day.problems(), []);
            day.phase(second) == Phase::Succeeded
        });
    }
}
