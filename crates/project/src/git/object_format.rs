//! The hash function that names a repository's objects.

/// A repository's object format. Git cannot transfer objects between repositories of different formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ObjectFormat {
    #[default]
    Sha1,
    Sha256,
}

impl ObjectFormat {
    pub const ALL: [Self; 2] = [Self::Sha1, Self::Sha256];

    /// Returns the format of a full hash. An abbreviated hash counts as SHA-1.
    #[must_use]
    pub fn of_hash(hash: &str) -> Self {
        if hash.len() == Self::Sha256.hex_len() { Self::Sha256 } else { Self::Sha1 }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name() == name)
    }

    /// Returns the number of hex digits in a full hash.
    #[must_use]
    pub fn hex_len(self) -> usize {
        match self {
            Self::Sha1 => 40,
            Self::Sha256 => 64,
        }
    }

    /// Returns the name that git uses for the format.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha1 => "sha1",
            Self::Sha256 => "sha256",
        }
    }
}
