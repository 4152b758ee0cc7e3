//! Stores API tokens in a file that only the user can read.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::{Deserialize, Serialize};
use temps_identity::files::exposed_mode;
use temps_identity::token::ApiToken;

use super::user_file::write_private_file;
use crate::exit::{Code, Failure};

/// API tokens by context. `Debug` prints only the context names.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Credentials {
    pub(crate) tokens: BTreeMap<String, String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.tokens.keys()).finish()
    }
}

impl Credentials {
    /// Loads the tokens. Treats a missing file as empty, and fails if other users can access the file.
    pub(crate) fn load(path: &Path) -> Result<Self, Failure> {
        let read_error = |e: io::Error| Failure::other(format!("cannot read {}: {e}", path.display()));
        let mut file = match File::open(path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) => return Err(read_error(e)),
        };
        // Check the permissions on the open handle, so that the file cannot be swapped between the check and
        // the read.
        if let Some(mode) = exposed_mode(&file.metadata().map_err(read_error)?) {
            let message = format!(
                "{} contains tokens but is readable by other users (mode {mode:04o})",
                path.display()
            );
            return Err(Failure::new(Code::Forbidden, message)
                .help(format!("run `chmod 600 {}`", temps_core::text::shell_word(&path.to_string_lossy()))));
        }
        let mut text = String::new();
        file.read_to_string(&mut text).map_err(read_error)?;
        // Discard the parser's message: it quotes a line of the file, which could leak a token.
        toml::from_str(&text).map_err(|_| {
            Failure::other(format!("{} is corrupt", path.display())).help("delete it and log in again")
        })
    }

    /// Returns the token of `context` if it belongs to another cluster than `token`.
    pub(crate) fn of_other_cluster(&self, context: &str, token: &ApiToken) -> Option<ApiToken> {
        let saved: ApiToken = self.tokens.get(context)?.parse().ok()?;
        (saved.fingerprint() != token.fingerprint()).then_some(saved)
    }

    pub(crate) fn store(&self, path: &Path) -> Result<(), Failure> {
        write_private_file(path, &toml::to_string(self).map_err(Failure::other)?)
    }
}
