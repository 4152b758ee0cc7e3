//! Builds the instructions that make a PostgreSQL primary rehearse release commands and monitor their locks.

use temps_core::databases::DatabaseView;
use temps_core::databases::migrations::{command_of, logins, open_checks};
use temps_core::model::{MigrationStage, RehearsalAttempt, ReleaseCommand};

use crate::contract::{Guard, GuardLogin, RehearsalRequest, RehearsalStage};

pub(crate) fn rehearsal(view: DatabaseView<'_>) -> Option<RehearsalRequest> {
    open_checks(view.state, view.database.id).find_map(|(deployment, checks)| {
        let stage = match checks.stage {
            MigrationStage::Copying => RehearsalStage::Prepare,
            MigrationStage::Rehearsing => RehearsalStage::Run,
            MigrationStage::Judging => RehearsalStage::Judge,
            MigrationStage::Guarding | MigrationStage::Closing => return None,
        };
        Some(RehearsalRequest {
            id: deployment.id,
            environment: deployment.environment.0.to_string(),
            stage,
            is_repeated: checks.attempt == RehearsalAttempt::Second,
        })
    })
}

pub(crate) fn guards(DatabaseView { state, database, .. }: DatabaseView<'_>) -> Vec<Guard> {
    open_checks(state, database.id)
        .filter(|(_, checks)| !checks.stage.is_rehearsal() && checks.objection.is_none())
        .map(|(deployment, checks)| {
            let logins: Vec<_> = logins(state, database, deployment)
                .into_iter()
                .map(|(_, login)| GuardLogin {
                    name: login.name,
                    password: login.password,
                    acts_as: login.role.name().to_owned(),
                })
                .collect();
            let project = state.project_of_environment(deployment.environment).unwrap_or_default();
            let environment = state.environments.get(&deployment.environment).map_or("", |e| &e.name);
            Guard {
                id: deployment.id,
                run_flags: format!("-p {project} -e {environment} --deployment {}", deployment.id.0),
                logins,
                max_blocking: command_of(state, deployment).map(ReleaseCommand::blocking_limit),
                has_exited: checks.stage == MigrationStage::Closing,
                awaits_report: checks.pending.contains(&database.id),
            }
        })
        .collect()
}
