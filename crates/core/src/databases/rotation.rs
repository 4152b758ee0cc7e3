//! Decides when a rotation of a database's passwords can advance, and finds the environments that still use
//! the old passwords.

use std::collections::BTreeSet;

use super::routing::users_of_link;
use super::{DatabaseView, is_alive};
use crate::apply::next_values;
use crate::model::{Environment, EnvironmentId, Redacted, RotationStage};

impl DatabaseView<'_> {
    /// Whether the rotation can go on to its next stage.
    pub(crate) fn can_advance_rotation(self) -> bool {
        self.database.access.rotation.is_some_and(|rotation| match rotation.stage {
            RotationStage::Preparing | RotationStage::Revoking => self.has_applied_logins(),
            RotationStage::Restarting => rotation.is_immediate || self.old_password_user().is_none(),
        })
    }

    /// Returns an environment that still uses the previous passwords, and the name of the variable that an
    /// operator must update there. The name is `None` if the environment is only waiting for its instances to
    /// be replaced.
    #[must_use]
    pub fn old_password_user(self) -> Option<(EnvironmentId, Option<String>)> {
        let state = self.state;
        let database = self.database;
        let previous = database.access.generation.checked_sub(1)?;
        let passwords: Vec<_> =
            database.roles().map(|role| database.login(role, previous).password).collect();
        database.links.keys().flat_map(|id| users_of_link(state, *id)).find_map(|id| {
            let variable = self.variable_with(state.environments.get(&id)?, &passwords);
            let is_restarting = state.instances_in(id).any(|i| i.must_reconnect && is_alive(i));
            (is_restarting || variable.is_some()).then_some((id, variable))
        })
    }

    /// Returns the name of a variable that contains one of the passwords. Searches the releases that are
    /// running or may start, and also the variables that the next deployment would get.
    fn variable_with(self, environment: &Environment, passwords: &[Redacted]) -> Option<String> {
        let state = self.state;
        let id = environment.id;
        let project = state.project_of_environment(id)?;
        let next = state
            .release(environment.current)
            .map(|r| next_values(state, project, Some(environment), &r.spec));
        let running = state.instances_in(id).filter(|i| is_alive(i)).map(|i| i.release);
        let releases: BTreeSet<_> =
            running.chain(environment.current).chain(state.open_deployments_of(id).map(|d| d.to)).collect();
        let values =
            releases.iter().filter_map(|id| state.releases.get(id)).flat_map(|r| [&r.variables, &r.files]);
        let mut values =
            values.chain(next.iter().flat_map(|(variables, files)| [variables, files])).flatten();
        values
            .find(|(_, value)| passwords.iter().any(|password| value.0.contains(&password.0)))
            .map(|(name, _)| name.clone())
    }
}
