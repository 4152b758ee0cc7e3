//! Changes of stored settings. A request names only what it changes: an empty field keeps its value, and the
//! request's `unset` list clears one.

use temps_core::command::{Command, Outcome, Rejection};
use temps_core::model::{ClusterState, Redacted};
use temps_identity::seal::Seal;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::refusal::{is_unchanged, truncate_message};
use crate::result::ApiResult;

/// How often a request is merged before it gives way to the others that keep changing its record.
const MAX_ATTEMPTS: usize = 50;

/// The names of the settings that a request clears.
#[derive(Clone, Copy)]
pub(crate) struct Unset<'a>(&'a [String]);

impl<'a> Unset<'a> {
    /// `settings` has the name of each setting that can be cleared, and whether the request also sets it.
    pub(crate) fn new(names: &'a [String], settings: &[(&str, bool)]) -> ApiResult<Self> {
        for name in names {
            let problem = match settings.iter().find(|(known, _)| known == name) {
                Some((_, false)) => continue,
                Some((_, true)) => format!("`{name}` is both set and unset; choose one of them"),
                None => {
                    let known: Vec<_> = settings.iter().map(|(known, _)| *known).collect();
                    format!("cannot unset {name:?}; expected one of {}", known.join(", "))
                }
            };
            return Err(Status::invalid_argument(truncate_message(problem)));
        }
        Ok(Self(names))
    }

    pub(crate) fn contains(self, name: &str) -> bool {
        self.0.iter().any(|unset| unset == name)
    }

    /// Returns the given text, or else the stored one unless it is cleared.
    pub(crate) fn merge(self, name: &str, given: &str, stored: Option<&String>) -> Option<String> {
        if given.is_empty() {
            stored.filter(|_| !self.contains(name)).cloned()
        } else {
            Some(given.to_owned())
        }
    }
}

/// Proposes the command that `merge` builds from the current state. If another request changes the record in
/// between, it merges again. Returns `true` if the command changed nothing.
pub(crate) async fn propose(
    context: &ApiContext,
    caller: &Caller,
    merge: impl Fn(&ClusterState) -> ApiResult<Command>,
) -> ApiResult<bool> {
    for _ in 0..MAX_ATTEMPTS {
        let state = context.read_fresh().await?;
        // A repeated request gets its first result, even if it would now be refused.
        if let Some(reply) = caller.ledger_idempotency_key().and_then(|key| state.replies.get(&key)) {
            return is_unchanged(reply);
        }
        let command = merge(&state)?.based_on_record(&state);
        let reply = context.write(caller, command).await?;
        if !matches!(reply.outcome, Outcome::Rejected(Rejection::Stale { .. })) {
            return is_unchanged(&reply);
        }
    }
    Err(Status::already_exists(
        "other requests keep changing these settings, so nothing was changed; try again",
    ))
}

/// Encrypts a secret. Returns the `stored` ciphertext if it has the same content, so that giving a secret
/// again is no change.
pub(crate) fn seal(
    context: &ApiContext,
    purpose: &'static str,
    secret: &str,
    stored: Option<&Redacted>,
) -> ApiResult<Redacted> {
    let seal = Seal::from_identity(&context.identity);
    match stored.filter(|stored| seal.open(purpose, stored).is_ok_and(|text| text == secret)) {
        Some(stored) => Ok(stored.clone()),
        None => seal.seal(purpose, secret).map_err(|error| Status::internal(error.to_string())),
    }
}

/// Decrypts a stored secret that is JSON. Returns `None` if it is damaged, so that it can still be replaced.
pub(crate) fn open<T: serde::de::DeserializeOwned>(
    context: &ApiContext,
    purpose: &'static str,
    stored: &Redacted,
) -> Option<T> {
    serde_json::from_str(&Seal::from_identity(&context.identity).open(purpose, stored).ok()?).ok()
}

/// Whether two URLs have the same scheme, host and port.
pub(crate) fn is_same_server(a: &str, b: &str) -> bool {
    url::Url::parse(a).ok().zip(url::Url::parse(b).ok()).is_some_and(|(a, b)| a.origin() == b.origin())
}
