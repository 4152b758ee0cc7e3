//! A cluster that begins anew: from a backup on a new machine, or with one machine after the others were given up.
//!
//! This is no entry of the log: there is no majority that could agree on it. The state is changed where nobody else sees it,
//! and everybody who joins later gets it as a snapshot.

use super::{Answer, Change, done, invalid, unchanged};
use crate::command::{ENTRY_VERSION, NewNode, NewToken};
use crate::model::{ClusterState, Era, Index, Millis, NodeId, RecoveryKey, Role};

/// Indexes of the log go on so much later. Entries that the state before did not have yet may have been seen by somebody who
/// follows events by their index, and for them it must not go back.
const JUMP: Index = 1_000_000_000;

/// What happens when a cluster begins anew.
#[derive(Clone, Debug, Default)]
pub struct Anew {
    /// The machines that are given up.
    pub gone: Vec<NodeId>,
    /// The machine that begins, where it is a new one. Then all others have to be given up.
    pub new: Option<NewNode>,
    /// How much time has passed since the state was written.
    pub passed: Millis,
    /// The wall clock, Unix milliseconds.
    pub wall: Millis,
    /// See [`Era::proof`].
    pub proof: String,
    /// It is only tried, and ends after that. No machine that was given up hears of it, and an admin gets in with a token of
    /// which this is the hash.
    pub trial: Option<String>,
}

/// The number of the next machine that joins.
#[must_use]
pub fn next_node(state: &ClusterState) -> NodeId {
    NodeId(state.last.node + 1)
}

/// Makes the state that a new era begins with.
pub fn begin_anew(state: &mut ClusterState, anew: &Anew) {
    let mut former = std::mem::take(&mut state.era.former);
    former.extend(anew.gone.iter().filter_map(|id| Some((*id, state.nodes.get(id)?.control.clone()))));
    state.era = Era { number: state.era.number + 1, began: anew.wall, proof: anew.proof.clone(), former };
    state.version = ENTRY_VERSION;
    state.index += JUMP;
    state.revision += 1;
    // What expired meanwhile stays expired.
    state.clock = state.clock.saturating_add(anew.passed);
    let index = state.index;
    let mut change =
        Change { state, version: ENTRY_VERSION, index, wall: anew.wall, by: "recovery", place: 0 };
    for node in &anew.gone {
        change.forget_node(*node);
    }
    if let Some(new) = &anew.new {
        // The first node of a cluster needs no join token. It has a new key, and its name is free: nobody else is left.
        let added = change.add_node(new);
        debug_assert!(added.is_ok(), "{added:?}");
    }
    change.time_drains();
    change.disconnect_removed();
    if let Some(hash) = &anew.trial {
        let (name, hash) = (format!("trial-{index}"), hash.clone());
        let made = change.create_token(&NewToken { name, hash, grant: Role::Admin.into(), ttl: None });
        debug_assert!(made.is_ok(), "{made:?}");
        state.era.former.clear();
    }
}

impl Change<'_> {
    pub(super) fn set_recovery_key(&mut self, recipient: &str, verifier: &str) -> Answer {
        let plain = |text: &str| text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if !(recipient.starts_with("age1") && recipient.len() == 62 && plain(recipient)) {
            return Err(invalid(
                "the recovery key must be the public half of an age key, which begins with age1",
            ));
        }
        if verifier.len() != 64 || !verifier.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(invalid("what checks signatures of the recovery key must be 64 hexadecimal digits"));
        }
        if self.state.recovery_key.as_ref().is_some_and(|key| key.recipient == recipient) {
            return unchanged();
        }
        let (recipient, verifier) = (recipient.to_owned(), verifier.to_owned());
        self.state.recovery_key =
            Some(RecoveryKey { recipient, verifier, set: self.wall, by: self.by.to_owned() });
        done()
    }
}
