//! Classifies an environment as an application, a preview, or a piece of a managed database. The
//! classification is derived from the state, and never stored.
//!
//! A managed database is stored as a project with environments, so that it shares placement, volumes and logs
//! with applications. Code that must treat the two differently asks for the [`Workload`].

use crate::model::{ClusterState, Database, DatabasePart, Environment, EnvironmentId};

#[derive(Clone, Copy, Debug)]
pub enum Workload<'a> {
    /// A permanent environment of an application, such as `production`.
    Application,
    /// The temporary environment of a branch or pull request.
    Preview,
    /// An environment that only builds a managed database's image, and runs no container.
    DatabaseImage(&'a Database),
    /// An environment that runs one container of a managed database, such as its primary.
    DatabasePart(&'a Database, DatabasePart),
}

impl<'a> Workload<'a> {
    #[must_use]
    pub fn of(state: &'a ClusterState, environment: &Environment) -> Self {
        match state.databases.get(&environment.project) {
            Some(database) => match DatabasePart::parse(&environment.name) {
                Some(part) => Self::DatabasePart(database, part),
                None => Self::DatabaseImage(database),
            },
            None if environment.preview.is_some() => Self::Preview,
            None => Self::Application,
        }
    }

    /// Classifies the environment with this ID. Returns `None` if the environment has been deleted.
    #[must_use]
    pub fn find(state: &'a ClusterState, id: EnvironmentId) -> Option<Self> {
        Some(Self::of(state, state.environments.get(&id)?))
    }

    /// Returns the database that the environment belongs to.
    #[must_use]
    pub fn database(self) -> Option<&'a Database> {
        match self {
            Self::Application | Self::Preview => None,
            Self::DatabaseImage(database) | Self::DatabasePart(database, _) => Some(database),
        }
    }

    #[must_use]
    pub fn is_database(self) -> bool {
        self.database().is_some()
    }
}
