//! The logins and URLs that Temps issues for a database.
//!
//! PostgreSQL allows only one password for each role, but the old and new passwords must both work during a
//! rotation. A URL therefore names a separate login that acts as the role. A rotation adds a new login before
//! it removes the old one. The exception is the owner's URL before the first rotation, which names the role
//! itself.
//!
//! Valkey allows several passwords for one user, so all its URLs name the same user. Each password begins
//! with its generation, a number that grows with each rotation.

use super::routing::POOL_PORT;
use super::{APP_ROLE, DatabaseView};
use crate::model::{
    BackupTarget, ClusterState, Database, DatabaseLink, DatabasePart, DatabaseRole, EnvironmentId, Redacted,
    RotationStage,
};

/// Valkey's default user. Clients that send only a password log in as this user.
const VALKEY_USER: &str = "default";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub name: String,
    pub password: Redacted,
    pub role: DatabaseRole,
    /// Whether the login is for `temps databases connect`.
    pub is_operator: bool,
}

/// A URL that Temps has issued. A rotation may have revoked it since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedUrl {
    pub login: String,
    pub role: DatabaseRole,
    pub is_pooled: bool,
    /// The URL of the same login without the pool.
    pub direct: Redacted,
}

impl DatabaseRole {
    /// Returns the role's name in PostgreSQL.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Owner => APP_ROLE,
            Self::ReadOnly => "temps_reader",
            Self::Named(name) => name,
        }
    }
}

impl DatabaseLink {
    /// Returns the name of the secret that holds the database's direct URL, which bypasses the connection
    /// pool. It is used if the linked application's main URL goes through the pool.
    #[must_use]
    pub fn direct_variable(&self) -> String {
        format!("{}_DIRECT", self.variable)
    }
}

impl Login {
    /// Returns the login as it appears in a URL: `//name:password@`.
    pub(crate) fn credentials(&self) -> String {
        format!("//{}:{}@", self.name, self.password.0)
    }
}

impl Database {
    pub fn links_of(&self, environment: EnvironmentId) -> impl Iterator<Item = &DatabaseLink> {
        self.access.further_links.get(&environment).into_iter().flatten().chain(self.links.get(&environment))
    }

    pub fn all_links(&self) -> impl Iterator<Item = (EnvironmentId, &DatabaseLink)> {
        self.links.keys().flat_map(move |id| self.links_of(*id).map(move |link| (*id, link)))
    }

    /// Returns the password of the PostgreSQL role `app`. Applications log in with it until the first
    /// rotation. After that, the role has a different password, which only the database's containers know.
    #[must_use]
    pub fn app_password(&self) -> String {
        let is_issued = *self.valid_generations().start() == 0;
        self.derive_password(if is_issued { APP_ROLE } else { "app after a rotation" })
    }

    /// Returns the login that applications get for a role.
    #[must_use]
    pub fn login(&self, role: &DatabaseRole, generation: u32) -> Login {
        if !self.is_postgres() {
            let login = self.named_login(format!("{VALKEY_USER} {generation}"), role);
            let password = Redacted(format!("{generation}-{}", login.password.0));
            return Login { name: VALKEY_USER.to_owned(), password, ..login };
        }
        let name = match role {
            DatabaseRole::Owner if generation == 0 => APP_ROLE.to_owned(),
            DatabaseRole::Owner => format!("temps_app_{generation}"),
            DatabaseRole::ReadOnly => format!("temps_reader_{generation}"),
            DatabaseRole::Named(name) => format!("temps_role_{name}_{generation}"),
        };
        self.named_login(name, role)
    }

    /// Returns a role's login for `temps databases connect`. Returns `None` if operators use the same login
    /// as applications.
    #[must_use]
    pub fn operator_login(&self, role: &DatabaseRole, generation: u32) -> Option<Login> {
        let name = match role {
            DatabaseRole::Owner => format!("temps_operator_{generation}"),
            DatabaseRole::ReadOnly => format!("temps_operator_reader_{generation}"),
            DatabaseRole::Named(_) => return None,
        };
        self.is_postgres().then(|| Login { is_operator: true, ..self.named_login(name, role) })
    }

    fn named_login(&self, name: String, role: &DatabaseRole) -> Login {
        let password = Redacted(self.derive_password(&name));
        Login { name, password, role: role.clone(), is_operator: false }
    }

    /// Returns the logins that must work now.
    #[must_use]
    pub fn valid_logins(&self) -> Vec<Login> {
        let mut logins = Vec::new();
        for generation in self.valid_generations() {
            for role in self.roles() {
                logins.push(self.login(role, generation));
                logins.extend(self.operator_login(role, generation));
            }
        }
        logins
    }

    /// Returns every password and key that the database's containers are given, except those of buckets.
    #[must_use]
    pub fn passwords(&self) -> Vec<Redacted> {
        let sentinel = format!("Sentinel in epoch {}", self.epoch);
        let own = ["superuser", "replication", "pool", "backups", "TLS", &sentinel].map(|p| self.derive(p));
        let logins = self.valid_logins().into_iter().map(|login| login.password);
        own.into_iter().chain([self.app_password()]).map(Redacted).chain(logins).collect()
    }

    /// Returns the passwords, and the keys of the buckets that the containers may be given.
    #[must_use]
    pub fn secrets(&self, state: &ClusterState) -> Vec<Redacted> {
        let mut secrets = self.passwords();
        for destination in state.backup_destinations.values() {
            if let BackupTarget::Bucket { secret_key, .. } = &destination.target {
                secrets.push(secret_key.clone());
            }
        }
        secrets
    }

    pub(crate) fn roles(&self) -> impl Iterator<Item = &DatabaseRole> {
        static OWNER: DatabaseRole = DatabaseRole::Owner;
        [&OWNER].into_iter().chain(&self.access.roles)
    }

    fn valid_generations(&self) -> std::ops::RangeInclusive<u32> {
        let current = self.access.generation;
        match self.access.rotation.map(|rotation| rotation.stage) {
            Some(RotationStage::Preparing) => current..=current.saturating_add(1),
            Some(RotationStage::Restarting) => current.saturating_sub(1)..=current,
            Some(RotationStage::Revoking) | None => current..=current,
        }
    }

    #[must_use]
    pub fn url(&self, login: &Login, port: u16) -> String {
        self.settings.engine.url(&login.name, &login.password.0, &format!("{}:{port}", self.name))
    }

    /// Recognizes every URL that Temps has issued to applications for this database.
    #[must_use]
    pub fn parse_url(&self, value: &str) -> Option<IssuedUrl> {
        let login = self.login_at(value.split_once(':')?.1)?;
        let direct = self.url(&login, self.settings.engine.port());
        let is_pooled = self.is_postgres() && value == self.url(&login, POOL_PORT);
        (is_pooled || value == direct).then_some(IssuedUrl {
            login: login.name,
            role: login.role,
            is_pooled,
            direct: Redacted(direct),
        })
    }

    #[must_use]
    pub fn has_url(&self, value: &Redacted) -> bool {
        self.parse_url(&value.0).is_some()
    }

    /// Returns the logins whose credentials appear in any URL in `text`, whatever its scheme, host and options.
    pub(crate) fn logins_in(&self, text: &str) -> impl Iterator<Item = Login> {
        text.match_indices("://").filter_map(move |(start, _)| self.login_at(text.get(start + 1..)?))
    }

    /// Returns the login whose credentials are at the start of `value`.
    fn login_at(&self, value: &str) -> Option<Login> {
        let (name, rest) = value.strip_prefix("//")?.split_once(':')?;
        if !self.is_postgres() {
            let generation = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
            let login = (name == VALKEY_USER).then(|| self.login(&DatabaseRole::Owner, generation));
            return login.filter(|login| value.starts_with(&login.credentials()));
        }
        let (prefix, generation) = if name == APP_ROLE { ("temps_app", "0") } else { name.rsplit_once('_')? };
        let role = match prefix {
            "temps_app" => DatabaseRole::Owner,
            "temps_reader" => DatabaseRole::ReadOnly,
            _ => DatabaseRole::Named(prefix.strip_prefix("temps_role_")?.to_owned()),
        };
        Some(self.login(&role, generation.parse().ok()?))
            .filter(|login| value.starts_with(&login.credentials()))
    }
}

impl DatabaseView<'_> {
    /// Whether the primary and the running connection pools have applied the latest change of logins, so that
    /// they accept exactly [`Database::valid_logins`].
    #[must_use]
    pub fn has_applied_logins(self) -> bool {
        let has_applied = |part| {
            self.report(part).is_some_and(|report| report.logins == Some(self.database.access.revision))
        };
        let mut pools =
            self.pools().filter(|pool| self.speaks_protocol(*pool) && self.instance(*pool).is_some());
        self.database.primary().map(DatabasePart::Copy).is_some_and(has_applied) && pools.all(has_applied)
    }

    /// Returns a PostgreSQL role for which Temps has issued a URL, but which the application has not created
    /// yet.
    #[must_use]
    pub fn missing_role(self) -> Option<String> {
        self.report(DatabasePart::Copy(self.database.primary()?))?.missing_role.clone()
    }
}
