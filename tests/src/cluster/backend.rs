//! Selects how a test cluster runs its instances: as local processes or in Docker containers.

use crate::error::Result;
use crate::machine;

/// How a test cluster runs its nodes and instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// All nodes share the loopback interface, and instances are local processes.
    Processes,
    /// Each node has a network namespace and a Docker engine, and instances are containers.
    Docker,
}

impl Backend {
    /// Returns the runtime name that nodes use for this backend.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Backend::Processes => "process",
            Backend::Docker => "docker",
        }
    }

    /// Checks that this machine supports the backend.
    ///
    /// # Errors
    /// Returns the reason if the backend is unsupported.
    pub fn check_supported(self) -> Result {
        match self {
            Backend::Processes => Ok(()),
            Backend::Docker => machine::check_supported(),
        }
    }
}
