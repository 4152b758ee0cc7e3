//! Rehearsed and guarded release commands, with the reports that a primary would make.

use super::prepare::build_source;
use super::{Cluster, deploy_command, web_spec};
use crate::command::{Command, DatabaseRequest, NewLink, StoreWrite};
use crate::databases::{PROTOCOL, migrations};
use crate::model::MigrationOutcome::{
    Blocked, Closed, Guarded, Passed, Ready, Refused, Unavailable, Waiting,
};
use crate::model::{
    CopyId, DatabasePart, Deployment, Exit, MigrationOutcome, MigrationReport, ObservedState, PartReport,
    Phase, ReleaseCommand, RotationStage, Schema, Spec,
};
use crate::nodes::assignment::{InstanceTask, assignment};
use crate::rollout::caveats::caveats;
use crate::routing::table_builder::routes;

fn guarded() -> Spec {
    let command =
        ReleaseCommand { command: "./migrate".to_owned(), timeout: 60_000, ..ReleaseCommand::default() };
    Spec { release: Some(command), ..web_spec(3) }
}

fn rehearsed() -> Spec {
    Spec {
        release: guarded().release.map(|command| ReleaseCommand { rehearse: true, ..command }),
        ..web_spec(3)
    }
}

fn with_current_database() -> Cluster {
    let mut cluster = Cluster::with_database();
    for copy in 1..=3 {
        let report = PartReport { protocol: PROTOCOL, ..PartReport::default() };
        cluster.store(DatabasePart::Copy(CopyId(copy)), StoreWrite::Report(Box::new(report)));
    }
    cluster
}

impl Cluster {
    fn migrate(mut self, spec: Spec) -> Self {
        self.deploy_runnable('b', spec);
        self.plan();
        self
    }

    fn migration(&self) -> &Deployment {
        self.state.deployments_of(self.state.environment("shop", "production").unwrap().id).next().unwrap()
    }

    fn report_with(&self, outcome: MigrationOutcome) -> MigrationReport {
        let (summary, details) = ("the summary".to_owned(), vec!["a detail".to_owned()]);
        MigrationReport { id: self.migration().id, outcome, summary, details, missed_rows: false }
    }

    fn primary_reports(&mut self, outcome: MigrationOutcome) {
        self.primary_sends(self.report_with(outcome));
    }

    fn primary_sends(&mut self, report: MigrationReport) {
        let report = Box::new(report);
        assert!(
            !self.store(DatabasePart::Copy(CopyId(2)), StoreWrite::Migration(report.clone())),
            "only the primary may report"
        );
        assert!(self.store(DatabasePart::Copy(CopyId(1)), StoreWrite::Migration(report)));
        self.plan();
    }

    fn command_task(&self) -> InstanceTask {
        let id = self.migration().command_or_rehearsal().unwrap();
        assignment(&self.state, self.state.instances[&id].node).instances.remove(&id).unwrap()
    }

    fn command_exits(&mut self, code: i32) {
        self.report_exit(self.command_task().instance.id.0, Exit { code: Some(code), ..Exit::default() });
        self.plan();
    }

    fn assert_ends_because(&mut self, expected: &str) {
        self.advance(20_000);
        let reason = self.migration().cause.as_ref().unwrap().describe();
        assert!(reason.contains(expected) && self.migration().phase.is_terminal(), "{reason}");
        assert_eq!(migrations::open_checks(&self.state, self.database().database.id).count(), 0);
    }

    fn migration_caveats(&self) -> String {
        caveats(&self.state, self.migration()).join("\n")
    }
}

#[test]
fn command_runs_with_its_own_login_after_an_isolated_rehearsal() {
    let derived_variables =
        [("DSN".to_owned(), "postgresql://${DATABASE_URL.without_scheme}".to_owned())].into();
    let mut cluster = with_current_database().migrate(Spec { derived_variables, ..rehearsed() });
    assert_eq!(cluster.migration().command_or_rehearsal(), None);
    cluster.primary_reports(Ready);
    let task = cluster.command_task();
    assert!(
        task.instance.is_rehearsal && task.link_names.is_empty() && task.scratch_hosts["db"].contains("db")
    );
    assert_eq!(task.variables["DSN"].0, task.variables["DATABASE_URL"].0);
    let has_route = |cluster: &Cluster| {
        routes(&cluster.state, task.instance.node)
            .names
            .iter()
            .any(|name| name.process.as_deref() == Some("primary:5433"))
    };
    cluster.primary_reports(Passed);
    assert!(has_route(&cluster), "a verdict before the end of the rehearsal counts for nothing");
    cluster.command_exits(0);
    assert!(!has_route(&cluster));
    cluster.primary_reports(Passed);
    assert_eq!(cluster.migration().command_instance, None, "its login does not exist yet");
    cluster.primary_reports(Guarded);
    let url = cluster.command_task().variables["DATABASE_URL"].0.clone();
    assert_eq!(cluster.command_task().variables["DSN"].0, url);
    assert!(url.starts_with("postgresql://temps_release_") && url.ends_with("@db:5432/app"), "{url}");
    cluster.command_exits(0);
    cluster.primary_reports(Closed);
    cluster.advance(200_000);
    assert_eq!(cluster.migration().phase, Phase::Succeeded);
    assert!(cluster.migration_caveats().contains("Rehearsal: a detail"));
}

#[test]
fn command_never_runs_unless_its_rehearsal_has_passed() {
    type Fault = fn(&mut Cluster);
    let faults: [(Fault, &str); 6] = [
        (|cluster| cluster.primary_reports(Unavailable), "the rehearsal could not run on db: the summary"),
        (
            |cluster| {
                cluster.command_exits(1);
                cluster.primary_reports(Passed);
            },
            "failed in its rehearsal: exit code 1",
        ),
        (
            |cluster| {
                cluster.command_exits(1);
                cluster.advance(700_000);
            },
            "failed in its rehearsal: exit code 1",
        ),
        (|cluster| cluster.advance(700_000), "timed out waiting for the rehearsal of its release command"),
        (
            |cluster| {
                cluster.command_exits(0);
                cluster.advance(700_000);
            },
            "timed out waiting for db to check",
        ),
        (
            |cluster| {
                cluster.command_exits(0);
                cluster.primary_reports(Refused);
            },
            "refused the migration: the summary",
        ),
    ];
    for (fault, reason) in faults {
        let mut cluster = with_current_database().migrate(rehearsed());
        cluster.primary_reports(Ready);
        fault(&mut cluster);
        cluster.assert_ends_because(reason);
        assert_eq!(
            (cluster.migration().phase, cluster.migration().command_instance),
            (Phase::RolledBack, None)
        );
        assert!(!cluster.migration_caveats().contains("undone"));
    }
    Cluster::with_database().migrate(rehearsed()).assert_ends_because("temps databases update db");
}

#[test]
fn report_of_the_guard_decides_even_after_the_command_has_exited() {
    for code in [0, 1] {
        let mut cluster = with_current_database().migrate(guarded());
        cluster.primary_reports(Guarded);
        cluster.command_exits(code);
        cluster.primary_reports(Blocked);
        cluster.assert_ends_because("the lock guard of db stopped the release command");
        assert!(cluster.migration_caveats().contains("was not undone"));
    }
}

#[test]
fn database_that_cannot_guard_holds_up_no_deployment() {
    for (cluster, reason) in
        [(Cluster::with_database(), "databases update db"), (with_current_database(), "did not respond")]
    {
        let mut cluster = cluster.migrate(guarded());
        cluster.advance(31_000);
        assert!(cluster.command_task().variables["DATABASE_URL"].0.starts_with("postgresql://app:"));
        cluster.command_exits(0);
        cluster.advance(200_000);
        assert_eq!(cluster.migration().phase, Phase::Succeeded);
        assert!(cluster.migration_caveats().contains(reason), "{}", cluster.migration_caveats());
    }
}

#[test]
fn refused_contraction_keeps_the_new_release_and_the_old_schema() {
    let mut cluster = with_current_database();
    cluster
        .deploy_runnable('e', Spec { schema: Some(Schema { provides: 1, min: 1, max: 1 }), ..web_spec(3) });
    cluster.advance(200_000);
    let mut cluster =
        cluster.migrate(Spec { schema: Some(Schema { provides: 2, min: 1, max: 2 }), ..rehearsed() });
    cluster.advance(150_000);
    let (environment, release) = (cluster.migration().environment, cluster.migration().to);
    assert_eq!(
        migrations::working_releases(&cluster.state, cluster.database().database)[&environment],
        Some(release)
    );
    cluster.primary_reports(Ready);
    cluster.command_exits(0);
    cluster.primary_reports(Refused);
    cluster.assert_ends_because("refused the migration");
    let environment = &cluster.state.environments[&environment];
    assert_eq!((environment.current, environment.schema), (Some(release), Some(1)));
}

#[test]
fn rehearsals_on_one_database_take_turns() {
    let mut cluster = with_current_database();
    cluster.write(Command::CreateProject { name: "blog".to_owned() });
    let link = cluster.database().database.links.values().next().unwrap().clone();
    let link =
        NewLink { project: "blog".to_owned(), environment: "production".to_owned(), link, replace: false };
    cluster.write(Command::Database { name: "db".to_owned(), request: DatabaseRequest::Link(link) });
    cluster.write(deploy_command("blog", build_source('e'), web_spec(1)));
    cluster.build_everywhere('e');
    cluster.advance(200_000);
    let mut cluster = cluster.migrate(rehearsed());
    cluster.write(deploy_command("blog", build_source('f'), rehearsed()));
    cluster.build_everywhere('f');
    cluster.plan();
    let rehearsing = |cluster: &Cluster| -> Vec<String> {
        let checks = migrations::open_checks(&cluster.state, cluster.database().database.id);
        checks.map(|(d, _)| cluster.state.project_of_environment(d.environment).unwrap().to_owned()).collect()
    };
    assert_eq!(rehearsing(&cluster), ["shop"]);
    cluster.primary_reports(Unavailable);
    assert_eq!(rehearsing(&cluster), ["blog"]);
}

#[test]
fn pause_during_the_rehearsal_holds_the_command() {
    let mut cluster = with_current_database().migrate(rehearsed());
    let deployment = cluster.migration().id;
    cluster.write(Command::Pause { deployment, basis: None });
    cluster.primary_reports(Ready);
    cluster.command_exits(0);
    cluster.primary_reports(Passed);
    cluster.primary_reports(Guarded);
    cluster.advance(700_000);
    assert_eq!(cluster.migration().command_instance, None);
    cluster.write(Command::Resume { deployment, basis: None });
    cluster.advance(1_000);
    assert!(cluster.migration().command_instance.is_some() && cluster.migration().cause.is_none());
}

#[test]
fn failed_first_deployment_does_not_mention_the_rehearsal() {
    for code in [0, 1] {
        let mut cluster = Cluster::with_containers().migrate(rehearsed());
        cluster.command_exits(code);
        cluster.advance(200_000);
        assert_eq!(cluster.migration_caveats().contains("rehearsal did not run"), code == 0);
    }
}

#[test]
fn command_starts_when_old_transactions_have_ended() {
    let mut cluster = with_current_database().migrate(guarded());
    cluster.primary_reports(Waiting);
    cluster.advance(50_000);
    assert_eq!(cluster.migration().command_instance, None);
    let blocker = migrations::blocker(&cluster.state, cluster.migration(), cluster.state.clock);
    assert_eq!(blocker.unwrap(), "the summary on db");
    cluster.primary_reports(Guarded);
    assert!(cluster.command_task().variables["DATABASE_URL"].0.starts_with("postgresql://temps_release_"));
}

#[test]
fn command_starts_guarded_after_a_minute_despite_old_transactions() {
    let mut spec = guarded();
    (spec.deploy.deadline, spec.health.start_period) = (20_000, 1_000);
    let mut cluster = with_current_database().migrate(spec);
    cluster.primary_reports(Waiting);
    cluster.advance(59_000);
    assert_eq!(cluster.migration().command_instance, None);
    cluster.advance(2_000);
    assert!(cluster.command_task().variables["DATABASE_URL"].0.starts_with("postgresql://temps_release_"));
    assert_eq!(cluster.migration().cause, None);
}

#[test]
fn summary_says_what_the_command_has_left() {
    for code in [0, 1] {
        let mut cluster = with_current_database().migrate(guarded());
        cluster.primary_reports(Guarded);
        cluster.command_exits(code);
        cluster.primary_reports(Closed);
        cluster.advance(200_000);
        assert!(cluster.migration_caveats().contains("a detail"));
    }
}

#[test]
fn command_that_times_out_fails_after_the_report_of_what_it_has_left() {
    // The command may exit in any way when it loses its connection.
    for code in [None, Some(0), Some(1)] {
        let mut cluster = with_current_database().migrate(guarded());
        cluster.primary_reports(Guarded);
        let id = cluster.migration().command_instance.unwrap();
        cluster.state.instances.get_mut(&id).unwrap().observed = ObservedState::Starting;
        cluster.advance(cluster.migration().deadline.unwrap() - cluster.state.clock + 1_000);
        code.into_iter().for_each(|code| cluster.command_exits(code));
        assert_eq!(cluster.migration().cause, None);
        cluster.primary_reports(Closed);
        cluster.assert_ends_because("timed out after 1m");
        assert!(cluster.migration_caveats().contains("a detail"));
    }
}

#[test]
fn rehearsal_that_missed_rows_is_repeated_once() {
    for code in [0, 1] {
        let mut cluster = with_current_database().migrate(rehearsed());
        cluster.primary_reports(Ready);
        let first = cluster.command_task().instance.id;
        cluster.command_exits(1);
        cluster.primary_sends(MigrationReport { missed_rows: true, ..cluster.report_with(Refused) });
        cluster.primary_reports(Ready);
        let second = cluster.command_task().instance;
        assert!(second.is_rehearsal && second.id != first);
        cluster.command_exits(code);
        if code == 0 {
            cluster.primary_reports(Passed);
            cluster.primary_reports(Guarded);
            assert!(cluster.migration().command_instance.is_some());
        } else {
            cluster.assert_ends_because("failed in its rehearsal");
            assert_eq!(cluster.migration().cause.as_ref().unwrap().details()[0], "a detail");
        }
    }
}

#[test]
fn no_setting_lets_a_rehearsal_hold_its_database() {
    let mut spec = rehearsed();
    spec.deploy.deadline = 60 * 60_000;
    spec.release.as_mut().unwrap().timeout = 720 * 60 * 60_000;
    let mut cluster = with_current_database().migrate(spec);
    cluster.primary_reports(Ready);
    cluster.advance(290_000);
    assert_eq!(cluster.migration().cause, None);
    cluster.assert_ends_because("timed out waiting for the rehearsal");
}

#[test]
fn rotation_ends_a_rehearsal() {
    let mut cluster = with_current_database().migrate(rehearsed());
    cluster.primary_reports(Ready);
    let request = DatabaseRequest::Rotate { is_immediate: false };
    cluster.write(Command::Database { name: "db".to_owned(), request });
    let logins = Some(cluster.database().database.access.revision);
    let report = PartReport { protocol: PROTOCOL, logins, ..PartReport::default() };
    cluster.store(DatabasePart::Copy(CopyId(1)), StoreWrite::Report(Box::new(report)));
    cluster.assert_ends_because("the passwords of db are being rotated");
    let stage = cluster.database().database.access.rotation.map(|rotation| rotation.stage);
    assert_ne!(stage, Some(RotationStage::Preparing));
}
