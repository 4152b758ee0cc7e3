//! Single incidents in which the wrong release could end up serving.

use temps_core::model::{CanaryStep, DeploymentId, Phase, ReleaseId, Spec, Strategy, Topic, Verdict};
use temps_core::version::FORMAT_0_16;
use temps_core::waits::WayOut;

use super::actions::{application, make_exclusive, revoke_old_passwords};
use super::day::Day;
use super::waits;
use crate::migration;
use crate::world::instance::PASSWORD;
use crate::world::{Behaviour, World};

impl Day {
    pub(super) fn with(spec: Spec) -> Self {
        Self::begin(World::new(1, 3), spec)
    }

    pub(super) fn with_containers(spec: Spec, databases: &[&str]) -> Self {
        let mut world = World::new(1, 3).with_containers();
        world.tick();
        databases.iter().for_each(|name| world.create_database(name));
        Self::begin(world, spec)
    }

    /// Deploys the application's `temps.toml`, and waits until the deployment has reached a phase.
    pub(super) fn deploy_until(&mut self, behaviour: Behaviour, phase: Phase) -> DeploymentId {
        let id = self.deploy(self.spec.clone(), behaviour).unwrap();
        self.run_until(|day| day.phase(id) >= phase);
        id
    }

    /// Ends the day, and asserts that the release serves and is the one that a repair would start.
    #[track_caller]
    pub(super) fn assert_ends_with(&mut self, release: u64) {
        assert_eq!(self.finish(), Ok(()), "{}", self.timeline());
        assert_eq!(self.environment().unwrap().current, Some(ReleaseId(release)), "{}", self.timeline());
    }

    #[track_caller]
    pub(super) fn assert_says(&self, text: &str) {
        assert!(self.timeline().contains(text), "no {text:?} in\n{}", self.timeline());
    }

    pub(super) fn notifications(&self, topic: Topic) -> Vec<String> {
        let all =
            self.state().events.values().filter_map(|e| temps_core::notification::for_event(self.state(), e));
        all.filter(|n| n.topic == topic).map(|n| format!("{}\n{}", n.title, n.details.join("\n"))).collect()
    }
}

fn exclusive_application() -> Spec {
    let mut spec = application(1);
    make_exclusive(&mut spec);
    spec
}

pub(super) fn canary(instances: u32) -> Spec {
    let mut spec = application(instances);
    (spec.deploy.strategy, spec.deploy.canary) =
        (Strategy::Canary, vec![CanaryStep { weight: 25, hold: 120_000 }]);
    spec
}

#[test]
fn five_seconds_of_errors_roll_nothing_back() {
    // The same errors exceed the limit in the shorter watch period, so that deployment fails.
    for (watch, phase) in [(120_000, Phase::Succeeded), (40_000, Phase::Failed)] {
        let mut day = Day::with(application(2));
        day.spec.rollback.watch = watch;
        let second = day.deploy_until(Behaviour::Good, Phase::Watching);
        day.begin_outage(5_000);
        day.assert_ends_with(2);
        assert!(day.phase(second) == phase && !day.timeline().contains("Rolling back"), "{}", day.timeline());
    }
}

#[test]
fn release_returns_if_the_old_one_no_longer_starts() {
    for spec in [application(2), exclusive_application()] {
        let mut day = Day::with(spec);
        day.breaking_deployments.push(DeploymentId(2));
        let second = day.deploy_until(Behaviour::Good, Phase::Watching);
        day.begin_outage(12_000);
        assert!(day.run_until(|day| day.phase(second) == Phase::Failed) < 25_000);
        day.assert_ends_with(2);
        assert!(day.notifications(Topic::Failed)[0].contains("Returning to r2, because r1 is no better"));
    }
}

#[test]
fn errors_that_the_old_release_shares_change_the_target_once() {
    let mut day = Day::with(application(2));
    day.deploy_until(Behaviour::Good, Phase::Watching);
    day.begin_outage(240_000);
    day.assert_ends_with(2);
    assert_eq!(day.timeline().matches("Returning to").count(), 1, "{}", day.timeline());
}

#[test]
fn release_is_watched_while_the_next_one_builds() {
    let mut day = Day::with_containers(application(2), &[]);
    let second = day.deploy_until(Behaviour::Good, Phase::Watching);
    let third = day.deploy_until(Behaviour::BuildHangs, Phase::Building);
    assert_eq!(day.phase(second), Phase::Succeeded);
    day.change_behaviour(ReleaseId(2), Behaviour::FailsAllRequests);
    assert!(day.run_until(|day| day.instances().all(|i| i.release == ReleaseId(1))) < 30_000);
    assert_eq!(day.phase(third), Phase::Building);
    day.assert_ends_with(1);
}

#[test]
fn two_bad_pushes_end_with_the_last_good_release() {
    for behaviour in [Behaviour::ExitsImmediately, Behaviour::FailsAllRequests] {
        let mut day = Day::with(application(1));
        day.deploy_until(Behaviour::FailsAllRequests, Phase::Stepping);
        day.deploy_until(behaviour, Phase::Succeeded);
        day.run_for(40_000);
        assert!(day.instances().all(|i| i.release == ReleaseId(1)), "{}", day.timeline());
        day.assert_ends_with(1);
    }
}

#[test]
fn bad_push_keeps_an_unproven_release_that_has_served_well() {
    for (defect, later_behaviour, expected) in [
        (Behaviour::FailsAllRequests, Behaviour::Good, 2),
        (Behaviour::FailsAllRequests, Behaviour::FailsAllRequests, 1),
        (Behaviour::Crashes(8_000), Behaviour::Good, 2),
        (Behaviour::Crashes(8_000), Behaviour::Crashes(8_000), 1),
    ] {
        let mut day = Day::with(application(1));
        day.deploy_until(Behaviour::Good, Phase::Watching);
        day.run_for(10_000);
        let bad = day.deploy_until(defect, Phase::Watching);
        assert_eq!(day.phase(bad), Phase::Watching, "r2 must no longer run");
        day.run_until(|day| day.phase(bad) >= Phase::Reverting);
        assert_eq!(day.state().releases[&ReleaseId(2)].verdict, Verdict::Unproven);
        day.assert_says("Rolling back to r2");
        day.change_behaviour(ReleaseId(2), later_behaviour);
        day.assert_ends_with(expected);
    }
}

#[test]
fn revoked_secret_does_not_stay() {
    let mut day = Day::with(application(2));
    day.change_behaviour(ReleaseId(1), Behaviour::Good);
    day.set_secret(PASSWORD, "second");
    let restart = day.restart().unwrap();
    day.run_until(|day| day.phase(restart) == Phase::Watching);
    revoke_old_passwords(&mut day);
    day.begin_outage(10_000);
    day.run_for(45_000);
    day.assert_says("The rollback changes these variables and secrets: PASSWORD");
    day.assert_says("Returning to r2, because r1 is no better: error rate 100%");
    day.assert_ends_with(2);
}

#[test]
fn restart_with_a_wrong_secret_is_rolled_back() {
    let mut day = Day::with(application(2));
    day.world.conditions.wrong_passwords.insert("typo".to_owned());
    day.set_secret(PASSWORD, "typo");
    day.restart();
    day.assert_ends_with(1);
    assert!(day.notifications(Topic::RolledBack)[0].contains("variables and secrets: PASSWORD"));
}

#[test]
fn automatic_rollback_keeps_the_restored_database() {
    for has_new_code in [false, true] {
        let mut day = Day::with_containers(application(2), &["db"]);
        day.world.create_database("restored");
        day.run_for(120_000);
        if has_new_code {
            day.deploy_until(Behaviour::FailsAllRequests, Phase::Reverting);
        } else {
            let restart = day.restart().unwrap();
            day.run_until(|day| day.phase(restart) == Phase::Watching);
            day.begin_outage(12_000);
        }
        assert_eq!(day.finish(), Ok(()), "{}", day.timeline());
        day.assert_says(if has_new_code {
            "with the current value of DATABASE_URL"
        } else {
            "stays, because going back is not expected to help"
        });
        assert!(day.problems().is_empty());
        for instance in day.instances() {
            assert!(
                day.state().releases[&instance.release].variables["DATABASE_URL"].0.contains("@restored:")
            );
        }
    }
}

#[test]
fn failover_of_a_linked_database_rolls_nothing_back() {
    let mut day = Day::with_containers(application(3), &["db"]);
    let second = day.deploy_until(Behaviour::Good, Phase::Watching);
    let view = temps_core::databases::find(day.state(), "db").unwrap();
    day.cut_power(view.node(view.database.primary().unwrap()).unwrap().id, 60_000);
    day.begin_outage(20_000);
    day.assert_ends_with(day.state().deployments[&second].to.0);
    assert!(!day.timeline().contains("Rolling back"), "{}", day.timeline());
    assert_eq!(day.phase(second), Phase::Failed, "half of its visitors have failed");
}

#[test]
fn failover_at_any_time_of_the_watch_period_changes_no_verdict() {
    for (behaviour, expected) in [(Behaviour::Good, 0), (Behaviour::Slow, 1)] {
        for delay in [0, 12_000, 24_000, 30_000] {
            let mut day = Day::with_containers(application(3), &["db"]);
            let id = day.deploy_until(behaviour, Phase::Watching);
            day.run_for(delay);
            let view = temps_core::databases::find(day.state(), "db").unwrap();
            day.cut_power(view.node(view.database.primary().unwrap()).unwrap().id, 60_000);
            day.run_until(|day| day.phase(id).is_terminal());
            assert_eq!(day.finish(), Ok(()), "{}", day.timeline());
            assert_eq!(day.timeline().matches("Rolling back").count(), expected, "{}", day.timeline());
        }
    }
}

#[test]
fn manual_rollback_stays_when_its_requests_fail() {
    let mut day = Day::with(application(2));
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    let rollback = day.roll_back().unwrap();
    day.run_until(|day| day.phase(rollback) == Phase::Watching);
    day.begin_outage(30_000);
    day.run_for(20_000);
    assert!(day.problems()[0].blocker.contains("r1 is failing"), "{:?}", day.problems());
    day.assert_ends_with(1);
    assert!(day.notifications(Topic::Failed)[0].contains("r1 stays"));
}

#[test]
fn rejected_release_stays_if_it_runs_and_returns_only_on_request() {
    for (spec, is_stopped) in [(application(2), false), (exclusive_application(), true)] {
        let mut day = Day::with(spec);
        day.breaking_deployments.push(DeploymentId(2));
        day.deploy_until(Behaviour::Good, Phase::Watching);
        let rollback = day.roll_back().unwrap();
        assert!(day.run_until(|day| day.phase(rollback).is_terminal()) < 15_000);
        day.run_for(60_000);
        assert_eq!(day.instances().any(|i| i.release == ReleaseId(2)), !is_stopped, "{}", day.timeline());
        let problem = &day.problems()[0];
        day.send(waits::command(&problem.keep.map_or(problem.way_out.clone(), WayOut::SkipWait))).unwrap();
        day.assert_ends_with(2);
        assert!(day.problems().is_empty());
    }
}

#[test]
fn crashes_of_the_old_release_do_not_count_against_a_hotfix() {
    let mut day = Day::with(canary(2));
    day.change_behaviour(ReleaseId(1), Behaviour::Crashes(4_000));
    let hotfix = day.deploy_until(Behaviour::Good, Phase::Succeeded);
    assert_eq!(day.phase(hotfix), Phase::Succeeded);
    assert!(day.state().instances.len() < 20, "the old release is restarted with a backoff");
}

#[test]
fn rollback_says_when_it_only_cancels() {
    let mut day = Day::with(application(1));
    day.spec.release = Some(migration());
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    day.deploy_until(Behaviour::CommandHangs, Phase::Releasing);
    let first = day.roll_back().unwrap();
    day.assert_says("Nothing is replaced: r2 was still live");
    day.run_until(|day| day.phase(first) == Phase::Watching);
    assert_ne!(day.roll_back(), Some(first), "a rollback in the watch period of another goes further back");
    day.assert_ends_with(1);
}

#[test]
fn open_streams_do_not_delay_a_rollback() {
    for mut spec in [application(1), exclusive_application()] {
        spec.deploy.drain_timeout = 600_000;
        let mut day = Day::with(spec);
        day.world.tick_length = 100;
        day.world.conditions.has_open_streams = true;
        day.deploy_until(Behaviour::FailsAllRequests, Phase::Reverting);
        let delay = day.run_until(|day| day.instances().any(|i| i.release == ReleaseId(1) && i.is_active()));
        assert!(delay <= 3_000, "{}", day.timeline());
    }
}

#[test]
fn second_push_that_cannot_start_does_not_bring_back_the_old_database() {
    let mut day = Day::with_containers(exclusive_application(), &["db"]);
    day.world.create_database("restored");
    day.run_for(120_000);
    day.deploy_until(Behaviour::Good, Phase::Watching);
    day.deploy_until(Behaviour::ExitsImmediately, Phase::RolledBack);
    let current = day.state().release(day.environment().unwrap().current).unwrap();
    assert!(current.variables["DATABASE_URL"].0.contains("@restored:"), "{}", day.timeline());
}

#[test]
fn copy_that_cannot_start_is_made_once() {
    let mut day = Day::with_containers(canary(2), &["db"]);
    day.world.create_database("restored");
    day.run_for(120_000);
    let second = day.deploy_until(Behaviour::FailsAllRequests, Phase::Stepping);
    day.breaking_deployments.push(second);
    day.run_for(400_000);
    assert_eq!(day.timeline().matches("with the current value").count(), 1, "{}", day.timeline());
}

#[test]
fn allowlist_outlasts_the_failure_of_a_release_whose_deployment_has_ended() {
    let mut day = Day::with_containers(application(2), &[]);
    day.spec.routes.options.allow = vec!["10.0.0.0/8".to_owned()];
    day.deploy_until(Behaviour::Good, Phase::Watching);
    day.deploy_until(Behaviour::BuildHangs, Phase::Building);
    day.change_behaviour(ReleaseId(2), Behaviour::FailsAllRequests);
    day.run_for(600_000);
    let running: Vec<_> = day.instances().map(|i| &day.state().releases[&i.release]).collect();
    let is_guarded_copy =
        |r: &&temps_core::model::Release| r.copy_of == Some(ReleaseId(1)) && r.spec.routes == day.spec.routes;
    assert!(running.len() == 2 && running.iter().all(is_guarded_copy), "{}", day.timeline());
}

#[test]
fn deployments_in_flight_end_rightly_when_verdicts_are_introduced() {
    for (behaviour, phase, expected) in [
        (Behaviour::Good, Phase::Stepping, 2),
        (Behaviour::Good, Phase::Watching, 2),
        (Behaviour::FailsAllRequests, Phase::Stepping, 1),
        (Behaviour::FailsAllRequests, Phase::Reverting, 1),
    ] {
        let mut day = Day::begin(World::in_format(1, 3, FORMAT_0_16 - 1), application(2));
        let second = day.deploy_until(behaviour, phase);
        assert_eq!(day.phase(second), phase);
        day.world.log_format = FORMAT_0_16;
        day.assert_ends_with(expected);
        assert_eq!(day.state().verdict(ReleaseId(expected)), Verdict::Good);
    }
}

#[test]
fn release_that_failed_only_in_an_outage_is_found_among_many_bad_ones() {
    let mut day = Day::with(application(1));
    day.change_behaviour(ReleaseId(1), Behaviour::NeverHealthy);
    day.begin_outage(60_000);
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    for _ in 0..6 {
        day.deploy_until(Behaviour::ExitsImmediately, Phase::Succeeded);
    }
    day.assert_ends_with(2);
}

#[test]
fn rejected_release_that_stops_first_is_given_up_only_if_it_fails() {
    for (behaviour, expected) in [(Behaviour::FailsAllRequests, 1), (Behaviour::Good, 2)] {
        let mut day = Day::with(application(2));
        day.spec.deploy.strategy = Strategy::Recreate;
        day.deploy_until(behaviour, Phase::Watching);
        day.change_behaviour(ReleaseId(1), Behaviour::NeverHealthy);
        let rollback = day.roll_back().unwrap();
        day.run_until(|day| day.phase(rollback).is_terminal());
        day.change_behaviour(ReleaseId(1), Behaviour::Good);
        day.run_for(400_000);
        let serving: Vec<_> = day.instances().filter(|i| i.is_serving()).map(|i| i.release).collect();
        assert_eq!(serving, [ReleaseId(expected); 2], "{}", day.timeline());
    }
}

#[test]
fn rejected_release_that_stops_first_outlasts_a_short_outage() {
    let mut day = Day::with(application(1));
    day.spec.deploy.strategy = Strategy::Recreate;
    day.deploy_until(Behaviour::ConnectsAtStart, Phase::Watching);
    day.change_behaviour(ReleaseId(1), Behaviour::NeverHealthy);
    day.roll_back().unwrap();
    day.run_for(600_000);
    day.begin_outage(30_000);
    day.run_for(200_000);
    assert!(day.instances().any(|i| i.release == ReleaseId(2) && i.is_serving()), "{}", day.timeline());
}

#[test]
fn release_that_serves_but_cannot_start_keeps_its_alternatives_during_a_rollback() {
    let mut spec = application(3);
    (spec.deploy.max_surge, spec.deploy.max_unavailable) = (0, 1);
    let mut day = Day::with(spec);
    day.breaking_deployments.push(DeploymentId(2));
    let second = day.deploy_until(Behaviour::NeverHealthy, Phase::Reverting);
    day.run_for(20_000);
    day.change_behaviour(ReleaseId(2), Behaviour::Good);
    assert_eq!(day.phase(second), Phase::Reverting);
    day.change_behaviour(ReleaseId(1), Behaviour::NeverHealthy);
    day.assert_ends_with(2);
}
