//! The database engines that Temps can manage: PostgreSQL and Valkey.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseEngine {
    #[default]
    Postgres,
    Valkey,
}

/// The versions that a database's files depend on. Another major version may be unable to read the files, and another
/// release of Debian may sort text differently, which corrupts indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePlatform {
    /// The engine's major version.
    pub major: u16,
    pub debian: u16,
}

impl DatabasePlatform {
    #[must_use]
    pub fn base_image(self) -> String {
        format!("debian:{}-slim", self.debian)
    }
}

impl DatabaseEngine {
    pub const ALL: [Self; 2] = [Self::Postgres, Self::Valkey];

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|engine| engine.name() == name)
    }

    /// Returns the engine's name in the CLI and the API. It is also the name of the process that runs each
    /// copy of a database.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Valkey => "valkey",
        }
    }

    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::Valkey => "Valkey",
        }
    }

    /// Returns the engine and Debian versions of all databases that were created in log format 22 or earlier.
    /// The result must never change. To give new databases newer versions, add a new log format.
    #[must_use]
    pub fn original_platform(self) -> DatabasePlatform {
        match self {
            Self::Postgres => DatabasePlatform { major: 17, debian: 13 },
            Self::Valkey => DatabasePlatform { major: 8, debian: 13 },
        }
    }

    /// Returns the revision of `temps-database`, the program that this Temps version puts into the database
    /// image. Increase it whenever that program's files change. `apply` and the planner must not depend on
    /// it, because it differs between Temps versions.
    #[must_use]
    pub fn program_revision(self) -> u32 {
        match self {
            Self::Postgres | Self::Valkey => 2,
        }
    }

    /// Returns the port that applications connect to.
    #[must_use]
    pub const fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Valkey => 6379,
        }
    }

    /// Returns the default name of the secret in which a link stores the database URL.
    #[must_use]
    pub fn default_variable(self) -> &'static str {
        match self {
            Self::Postgres => "DATABASE_URL",
            Self::Valkey => "REDIS_URL",
        }
    }

    /// Returns a connection URL. `address` is a host with its port.
    #[must_use]
    pub fn url(self, user: &str, password: &str, address: &str) -> String {
        match self {
            Self::Postgres => {
                format!("postgresql://{user}:{password}@{address}/{}", crate::databases::APP_ROLE)
            }
            Self::Valkey => format!("redis://{user}:{password}@{address}"),
        }
    }

    /// Checks that the engine is PostgreSQL.
    ///
    /// # Errors
    /// Returns a message that says that `feature` needs PostgreSQL.
    pub fn require_postgres(self, feature: &str) -> Result<(), String> {
        match self {
            Self::Postgres => Ok(()),
            Self::Valkey => Err(format!("{feature} is only for PostgreSQL, and this database runs Valkey")),
        }
    }
}
