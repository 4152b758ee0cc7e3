//! Adds database logins for roles other than the owner, and rotates all passwords.

use std::collections::{BTreeMap, BTreeSet};

use super::conflict;
use crate::apply::{ApplyContext, ApplyResult, done, invalid, unchanged};
use crate::command::Rejection;
use crate::databases::routing::users_of_link;
use crate::databases::{APP_ROLE, DatabaseView};
use crate::model::{
    Database, DatabaseRole, EnvironmentId, InstanceId, ProjectId, Redacted, Rotation, RotationStage,
};

const MAX_ROLES: usize = 50;
/// Maximum length of a role name. The login name that is derived from it must fit into PostgreSQL's limit of
/// 63 bytes.
const MAX_ROLE_BYTES: usize = 40;

/// Fails if the database's image is too old to support any login other than `app`.
pub(super) fn require_logins(view: DatabaseView<'_>) -> Result<(), Rejection> {
    let is_old =
        |pool| view.is_outdated(pool) && !view.speaks_protocol(pool) && view.last_client(pool).is_none();
    // Ignore connection pools on lost nodes, because those pools are replaced when their nodes return.
    if view.has_current_copies() && !view.pools().filter(|pool| view.instance(*pool).is_some()).any(is_old) {
        return Ok(());
    }
    let name = &view.database.name;
    Err(conflict(match view.database.last_primary {
        Some(_) => {
            format!("{name} has an older image, with only one login; run `temps databases update {name}`")
        }
        None => format!("{name} is not running yet; see `temps databases show {name}`"),
    }))
}

fn check_role_name(name: &str) -> Result<(), Rejection> {
    let is_valid = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b'-';
    if !(1..=MAX_ROLE_BYTES).contains(&name.len()) || !name.bytes().all(is_valid) {
        return Err(invalid(format!(
            "a role's name must have 1 to {MAX_ROLE_BYTES} letters, digits, underscores and hyphens"
        )));
    }
    if [APP_ROLE, "postgres", "replicator"].contains(&name)
        || name.starts_with("pg_")
        || name.starts_with("temps_")
    {
        return Err(invalid(format!(
            "the role {name} is reserved; name one that the application has created"
        )));
    }
    Ok(())
}

impl ApplyContext<'_> {
    pub(super) fn issue_url(&mut self, id: ProjectId, role: &DatabaseRole) -> ApplyResult {
        require_logins(self.view(id))?;
        let mut database = self.database(id).clone();
        self.add_role(&mut database, role)?;
        self.state.databases.insert(id, database);
        done()
    }

    /// Adds the role to `database`. The caller must store the changed record.
    pub(super) fn add_role(&self, database: &mut Database, role: &DatabaseRole) -> Result<(), Rejection> {
        if database.roles().any(|known| known == role) {
            return Ok(());
        }
        database.settings.engine.require_postgres("a role or a read-only login").map_err(invalid)?;
        if let DatabaseRole::Named(name) = role {
            check_role_name(name)?;
            if database.access.roles.len() >= MAX_ROLES {
                return Err(conflict(format!(
                    "a database has URLs for at most {MAX_ROLES} roles; give further roles a password with SQL"
                )));
            }
        }
        database.access.roles.insert(role.clone());
        database.access.revision = self.index;
        Ok(())
    }

    /// Starts a password rotation, unless one is already running. In that case, a request for an immediate
    /// rotation makes the running rotation immediate, and any other request changes nothing.
    pub(super) fn begin_rotation(&mut self, id: ProjectId, rotation: Rotation) -> ApplyResult {
        match self.database(id).access.rotation {
            Some(running) if running.is_immediate || !rotation.is_immediate => return unchanged(),
            Some(running) => {
                self.database_mut(id).access.rotation = Some(Rotation { is_immediate: true, ..running })
            }
            None => {
                require_logins(self.view(id))?;
                let index = self.index;
                let access = &mut self.database_mut(id).access;
                (access.rotation, access.revision) = (Some(rotation), index);
            }
        }
        done()
    }

    pub(super) fn advance_rotation(&mut self, id: ProjectId) {
        let index = self.index;
        let access = &mut self.database_mut(id).access;
        let Some(rotation) = &mut access.rotation else { return };
        match rotation.stage {
            RotationStage::Preparing => {
                rotation.stage = RotationStage::Restarting;
                access.generation = access.generation.saturating_add(1);
                let database = self.database(id).clone();
                for linked in database.links.keys() {
                    self.renew_urls(&database, *linked);
                }
            }
            RotationStage::Restarting => (rotation.stage, access.revision) = (RotationStage::Revoking, index),
            RotationStage::Revoking => access.rotation = None,
        }
    }

    /// Replaces outdated credentials in the database URLs of the environment `linked`: in its variables,
    /// secrets and releases. If `linked` is the parent environment of the previews, updates the previews too.
    pub(super) fn renew_urls(&mut self, database: &Database, linked: EnvironmentId) {
        // Renew a URL only if the environment is linked to the database with the URL's role, or as the owner.
        // Anybody who knows an old password can put it into a secret, and must not receive the new password
        // that way.
        let is_entitled = |role: &DatabaseRole| {
            database
                .links_of(linked)
                .filter(|link| !link.is_inferred)
                .any(|link| link.role == *role || link.role == DatabaseRole::Owner)
        };
        let renew = |value: &mut Redacted| {
            let before = value.0.clone();
            let logins: BTreeMap<_, _> =
                database.logins_in(&before).map(|old| (old.credentials(), old.role)).collect();
            for (old, role) in logins.iter().filter(|(_, role)| is_entitled(role)) {
                value.0 =
                    value.0.replace(old, &database.login(role, database.access.generation).credentials());
            }
            value.0 != before
        };
        for id in users_of_link(self.state, linked).collect::<Vec<_>>() {
            let Some(environment) = self.state.environments.get_mut(&id) else { continue };
            let secrets = environment.secrets.values_mut().map(|secret| &mut secret.value);
            for value in secrets.chain(environment.variables.values_mut()) {
                renew(value);
            }
            let mut renewed = BTreeSet::new();
            for release in self.state.releases.ids_in_group(id).collect::<Vec<_>>() {
                let Some(release) = self.state.releases.get_mut(&release) else { continue };
                for value in release.variables.values_mut().chain(release.files.values_mut()) {
                    if renew(value) {
                        renewed.insert(release.id);
                    }
                }
            }
            let instances =
                self.state.instances_in(id).filter(|i| renewed.contains(&i.release)).map(|i| i.id).collect();
            self.reconnect_instances(instances);
        }
    }

    pub(super) fn reconnect_instances(&mut self, instances: Vec<InstanceId>) {
        for id in instances {
            if let Some(instance) = self.state.instances.get_mut(&id) {
                instance.must_reconnect = true;
            }
        }
    }
}
