//! Single incidents in which Temps itself could harm an application, or overrule its operator.

use temps_core::command::{Command, SecretsChange};
use temps_core::model::{DeploymentId, NodeId, Phase, ReleaseId, RotatedSecrets, Topic, Verdict};
use temps_core::problems::{self, Clocks, Freshness, ProblemKind};
use temps_core::rollout::caveats::caveats;
use temps_core::rollout::rollback_target::next_older_target_with;
use temps_core::routing::table_builder::routes;

use super::actions::{application, make_exclusive};
use super::day::{Day, names};
use super::rollbacks::canary;
use crate::migration;
use crate::world::Behaviour;
use crate::world::instance::{API_KEY, PASSWORD};

impl Day {
    fn live_value(&self, name: &str) -> &str {
        &self.state().release(self.environment().unwrap().current).unwrap().variables[name].0
    }

    fn rotate_key(&mut self, value: &str) -> DeploymentId {
        self.set_secret(API_KEY, value);
        let restart = self.restart().unwrap();
        self.run_until(|day| day.phase(restart) == Phase::Succeeded);
        restart
    }

    fn unapplied_value(&self) -> Option<String> {
        let clocks = Clocks { now: self.world.now, wall_now: self.world.now, next_time: |_, _, _| Ok(None) };
        let all = problems::list(self.state(), &clocks, Freshness::Current, &|_| true);
        all.into_iter()
            .find(|problem| problem.kind == ProblemKind::ValueNotApplied)
            .map(|problem| problem.line())
    }

    fn weight_of(&self, release: u64) -> u32 {
        let table = routes(self.state(), NodeId(1));
        let routes = table.routes.get(self.environment().unwrap().id);
        routes[0].backends.iter().filter(|b| b.release == ReleaseId(release)).map(|b| b.weight).sum()
    }
}

#[test]
fn long_requests_finish_although_they_block_the_health_check() {
    for (instances, is_exclusive) in [(1, false), (2, false), (1, true)] {
        let mut spec = application(instances);
        spec.deploy.drain_timeout = 300_000;
        if is_exclusive {
            make_exclusive(&mut spec);
        }
        let mut day = Day::with(spec);
        day.world.conditions.longest_request = 60_000;
        day.send_long_requests();
        day.run_for(40_000);
        assert_eq!(
            day.instances().count(),
            instances as usize + usize::from(!is_exclusive),
            "{}",
            day.timeline()
        );
        day.assert_ends_with(1);
    }
}

#[test]
fn response_timeout_lengthens_the_drain() {
    let mut spec = application(2);
    spec.processes.get_mut("web").unwrap().requests.response_timeout = Some(60_000);
    let mut day = Day::with(spec);
    day.world.conditions.longest_request = 55_000;
    let second = day.deploy_until(Behaviour::Good, Phase::Stepping);
    day.send_long_requests();
    day.assert_ends_with(2);
    assert_eq!(day.phase(second), Phase::Succeeded);
}

#[test]
fn drain_that_cuts_a_request_names_the_settings() {
    let mut day = Day::with(application(1));
    day.world.conditions.has_open_streams = true;
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    day.assert_says("raise `drain_timeout` or set `response_timeout`");
}

#[test]
fn warm_up_fails_no_release_and_undoes_no_rollback() {
    for (behaviour, phase, expected) in [
        (Behaviour::Good, Phase::Succeeded, 2),
        (Behaviour::FailsRequests, Phase::RolledBack, 1),
        (Behaviour::Slow, Phase::RolledBack, 1),
    ] {
        let mut day = Day::with(application(2));
        day.world.conditions.warm_up = 20_000;
        let second = day.deploy_until(behaviour, Phase::Stepping);
        day.assert_ends_with(expected);
        assert_eq!(day.phase(second), phase, "{}", day.timeline());
        assert!(!day.timeline().contains("Returning"), "{}", day.timeline());
    }
}

#[test]
fn target_of_a_rollback_that_stays_slow_is_a_problem_with_two_commands() {
    let mut day = Day::with(application(2));
    day.run_for(300_000);
    day.deploy_until(Behaviour::FailsRequests, Phase::Reverting);
    day.change_behaviour(ReleaseId(1), Behaviour::Slow);
    day.run_for(900_000);
    assert!(day.instances().all(|i| i.release == ReleaseId(1)), "{}", day.timeline());
    let text = day.problems()[0].lines(day.state(), day.world.now).join("\n");
    assert!(text.contains("took longer than") && text.contains("temps deployments keep 1"), "{text}");
}

#[test]
fn outage_of_both_releases_names_a_dependency_and_sends_no_all_clear() {
    let mut day = Day::with(application(2));
    day.deploy_until(Behaviour::Good, Phase::Watching);
    day.world.conditions.wrong_passwords.insert("first".to_owned());
    day.run_for(600_000);
    assert!(day.problems()[0].blocker.contains("a dependency is the likely cause"), "{:?}", day.problems());
    assert_eq!(day.notifications(Topic::Unblocked), [""; 0]);
}

#[test]
fn cancelled_canary_gets_no_traffic_while_an_older_release_starts() {
    let mut day = Day::with(application(2));
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    day.spec = canary(2);
    day.deploy_until(Behaviour::Good, Phase::Stepping);
    day.run_until(|day| day.weight_of(3) > 0);
    let (project, environment) = names();
    day.send(Command::Rollback {
        project,
        environment,
        to: Some(DeploymentId(1)),
        secrets: None,
        basis: None,
    })
    .unwrap();
    day.run_until(|day| {
        assert_eq!(day.weight_of(3), 0, "{}", day.timeline());
        let serving = day.instances().filter(|i| i.is_serving() && i.release != ReleaseId(3)).count();
        assert!(serving >= 2, "a healthy instance has left in place of the canary:\n{}", day.timeline());
        day.instances().all(|i| i.release == ReleaseId(1))
    });
    day.assert_ends_with(1);
}

#[test]
fn release_whose_visitors_meet_the_limiter_does_not_succeed() {
    let mut day = Day::with(application(1));
    let second = day.deploy_until(Behaviour::Overloaded, Phase::Succeeded);
    assert_eq!(day.phase(second), Phase::Failed, "{}", day.timeline());
    assert_ne!(day.state().verdict(ReleaseId(2)), Verdict::Good);
    let caveats = caveats(day.state(), &day.state().deployments[&second]);
    assert!(caveats.iter().any(|caveat| caveat.contains("`concurrency`")), "{caveats:?}");
}

#[test]
fn broken_home_page_rolls_a_quiet_site_back() {
    let mut day = Day::with(application(2));
    day.world.conditions.is_quiet = true;
    let second = day.deploy_until(Behaviour::FailsAllRequests, Phase::Stepping);
    day.assert_ends_with(1);
    assert_eq!(day.phase(second), Phase::RolledBack);
    day.assert_says("home page");
}

#[test]
fn broken_home_page_counts_after_the_next_deployment_has_ended_the_watch_period() {
    let mut day = Day::with(application(2));
    day.world.conditions.is_quiet = true;
    let second = day.deploy_until(Behaviour::FailsAllRequests, Phase::Watching);
    day.spec.release = Some(migration());
    day.deploy_until(Behaviour::CommandHangs, Phase::Releasing);
    assert_eq!(day.phase(second), Phase::Succeeded);
    day.run_for(60_000);
    assert_eq!(day.environment().unwrap().current, Some(ReleaseId(1)));
}

#[test]
fn broken_home_page_stays_a_problem_without_visitors() {
    let mut day = Day::with(application(2));
    day.world.conditions.is_quiet = true;
    day.world.conditions.wrong_passwords.insert("typo".to_owned());
    day.set_secret(PASSWORD, "typo");
    day.send(Command::Redeploy { deployment: DeploymentId(1), no_rollback: true, basis: None }).unwrap();
    day.run_for(900_000);
    assert!(day.problems()[0].blocker.contains("home page"), "{}", day.timeline());
}

#[test]
fn rollback_after_a_rotation_does_not_bring_back_a_rejected_release() {
    let mut day = Day::with(application(1));
    day.deploy_until(Behaviour::Good, Phase::Succeeded);
    let rollback = day.roll_back().unwrap();
    day.run_until(|day| day.phase(rollback) == Phase::Succeeded);
    day.rotate_key("1");
    assert_eq!(day.roll_back(), None, "{}", day.timeline());
}

#[test]
fn promotion_keeps_a_release_whose_requests_fail() {
    for is_rolled_back_first in [false, true] {
        let mut day = Day::with(application(2));
        let second = day.deploy_until(Behaviour::Good, Phase::Watching);
        day.world.conditions.wrong_passwords.insert("first".to_owned());
        if is_rolled_back_first {
            day.run_until(|day| day.problems().iter().any(|wait| wait.keep == Some(second)));
        }
        day.send(Command::Promote { deployment: second, all: false, basis: None }).unwrap();
        day.run_for(60_000);
        let newest_instance = day.state().last_ids.instance;
        day.run_for(900_000);
        assert_eq!(day.state().last_ids.instance, newest_instance, "{}", day.timeline());
        assert!(day.instances().all(|i| i.release == ReleaseId(2)), "{}", day.timeline());
        assert!(is_rolled_back_first || day.phase(second) == Phase::Succeeded);
    }
}

#[test]
fn restart_without_rollback_stays_but_does_not_succeed() {
    let mut day = Day::with(application(2));
    day.world.conditions.wrong_passwords.insert("maintenance".to_owned());
    day.set_secret(PASSWORD, "maintenance");
    day.send(Command::Redeploy { deployment: DeploymentId(1), no_rollback: true, basis: None }).unwrap();
    day.run_for(900_000);
    assert_eq!((day.phase(DeploymentId(2)), day.live_value(PASSWORD)), (Phase::Failed, "maintenance"));
    assert!(day.instances().all(|i| i.release == ReleaseId(2)), "{}", day.timeline());
    let text = day.problems()[0].lines(day.state(), day.world.now).join("\n");
    assert!(text.contains("keep 2") && text.contains("--to 1"), "{text}");

    day.deploy_until(Behaviour::ExitsImmediately, Phase::RolledBack);
    day.run_for(900_000);
    assert!(day.instances().all(|i| i.release == ReleaseId(2)), "{}", day.timeline());
}

#[test]
fn release_that_hangs_at_its_first_request_fails_despite_a_long_response_timeout() {
    let mut spec = application(1);
    spec.processes.get_mut("web").unwrap().requests.response_timeout = Some(300_000);
    let mut day = Day::with(spec);
    let second = day.deploy_until(Behaviour::Good, Phase::Stepping);
    day.run_until(|day| day.instances().any(|i| i.release == ReleaseId(2) && i.was_ready));
    let (id, node) = day.instances().last().map(|i| (i.id, i.node)).unwrap();
    let now = day.world.now;
    day.world.nodes.get_mut(&node).unwrap().occupy(id, now..now + 290_000);
    day.run_until(|day| day.phase(second) > Phase::Watching);
    assert_eq!(day.phase(second), Phase::Reverting, "{}", day.timeline());
}

#[test]
fn outage_in_the_watch_period_removes_no_instance() {
    for instances in [2, 4] {
        let mut day = Day::with(application(instances));
        day.deploy_until(Behaviour::Good, Phase::Watching);
        day.begin_outage(90_000);
        day.run_until(|day| {
            let routed = day.instances().filter(|i| i.is_routed()).count();
            assert!(routed >= instances as usize, "{}", day.timeline());
            day.world.now >= day.outage_until
        });
        assert_eq!(day.finish(), Ok(()), "{}", day.timeline());
    }
}

#[test]
fn rollback_goes_back_in_code_and_keeps_a_rotated_secret() {
    for (secrets, key) in [(None, "1"), (Some(RotatedSecrets::Restore), "0")] {
        let mut day = Day::with(application(2));
        day.deploy_until(Behaviour::Good, Phase::Succeeded);
        day.rotate_key("1");
        let choice = secrets.unwrap_or(day.state().rotated_secrets(day.environment().unwrap()));
        let ((project, environment), to) =
            (names(), next_older_target_with(day.state(), day.environment().unwrap(), choice));
        day.send(Command::Rollback { project, environment, to, secrets, basis: None }).unwrap();
        let rollback = DeploymentId(4);
        day.run_until(|day| day.phase(rollback) == Phase::Succeeded);
        let code = |id: ReleaseId| &day.state().releases[&id].source;
        let expected_code = ReleaseId(if secrets.is_none() { 1 } else { 2 });
        assert_eq!(code(day.state().deployments[&rollback].to), code(expected_code));
        assert_eq!(day.live_value(API_KEY), key);
        assert_eq!(day.unapplied_value().is_some(), key == "0");
    }
}

#[test]
fn rollback_of_an_unfinished_deployment_keeps_its_secret_only_on_request() {
    for phase in [Phase::Stepping, Phase::Watching] {
        for (secrets, key) in [(None, "0"), (Some(RotatedSecrets::Keep), "1")] {
            let mut day = Day::with(application(2));
            day.set_secret(API_KEY, "1");
            day.deploy_until(Behaviour::Good, phase);
            let (project, environment) = names();
            day.send(Command::Rollback { project, environment, to: None, secrets, basis: None }).unwrap();
            let rollback = DeploymentId(3);
            day.run_until(|day| day.phase(rollback) == Phase::Succeeded);
            let code = |id: ReleaseId| &day.state().releases[&id].source;
            assert_eq!(code(day.state().deployments[&rollback].to), code(ReleaseId(1)));
            assert_eq!(day.live_value(API_KEY), key, "{}", day.timeline());
        }
    }
}

#[test]
fn value_of_a_failed_deployment_is_a_problem_until_it_is_applied_or_withdrawn() {
    for is_withdrawn in [false, true] {
        let mut day = Day::with(application(2));
        day.world.conditions.wrong_passwords.insert("second".to_owned());
        day.set_secret(PASSWORD, "second");
        assert_eq!(day.unapplied_value(), None);
        day.restart();
        day.assert_ends_with(1);
        let line = day.unapplied_value().unwrap();
        assert!(line.contains("temps secrets withdraw PASSWORD") && line.contains("temps restart"), "{line}");
        day.world.conditions.wrong_passwords.clear();
        if is_withdrawn {
            let ((project, environment), withdraw) = (names(), vec![PASSWORD.to_owned()]);
            let (set, remove, retire) = Default::default();
            day.send(Command::SetSecrets(SecretsChange {
                project,
                environment,
                set,
                remove,
                retire,
                withdraw,
            }))
            .unwrap();
            assert_eq!(day.unapplied_value(), None);
        }
        day.restart();
        assert_eq!(day.finish(), Ok(()), "{}", day.timeline());
        assert_eq!(day.unapplied_value(), None);
        assert_eq!(day.live_value(PASSWORD), if is_withdrawn { "first" } else { "second" });
    }
}
