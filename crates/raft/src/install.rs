//! A snapshot from the leader: collected in parts, checked and installed.

use std::sync::Arc;

use bytes::Bytes;
use openraft::Snapshot as RaftSnapshot;
use openraft::raft::SnapshotResponse;
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

use crate::message::{Chunk, ChunkAnswer};
use crate::receive::MessageError;
use crate::snapshot::{Packed, unpack};
use crate::types::{Raft, SnapshotMeta, TypeConfig};

/// The largest snapshot that is accepted, in bytes.
const SNAPSHOT_MAX: u64 = 1024 * 1024 * 1024;

/// A snapshot that is being received.
struct Incoming {
    digest: [u8; 32],
    total: u64,
    data: Vec<u8>,
    /// Of what has come so far.
    hash: Sha256,
}

/// Takes one snapshot at a time.
#[derive(Clone)]
pub(crate) struct Installer {
    raft: Raft,
    incoming: Arc<Mutex<Option<Incoming>>>,
}

impl Installer {
    pub(crate) fn new(raft: Raft) -> Self {
        Self { raft, incoming: Arc::default() }
    }

    /// Takes a part, and with the last one installs the snapshot.
    pub(crate) async fn take(&self, chunk: Chunk) -> Result<ChunkAnswer, MessageError> {
        let mut incoming = Arc::clone(&self.incoming).lock_owned().await;
        let Some(data) = collect(&mut incoming, &chunk)? else {
            let next = incoming.as_ref().map_or(0, |incoming| incoming.data.len() as u64);
            return Ok(ChunkAnswer::Next(next));
        };
        // A large state takes longer than the leader waits. If this ended with the call, every try would begin anew.
        let installer = self.clone();
        let installing = tokio::spawn(async move {
            let _alone = incoming;
            installer.install(chunk, data).await
        });
        installing.await.map_err(|error| MessageError::Unavailable(error.to_string()))?
    }

    /// openraft panics on a snapshot that no leader can have sent, so it does not get to see one.
    async fn install(&self, chunk: Chunk, data: Bytes) -> Result<ChunkAnswer, MessageError> {
        let Chunk { vote, meta, .. } = chunk;
        let plausible = meta.last_log_id.is_some_and(|id| id.leader_id <= vote.leader_id) && vote.committed;
        if !plausible {
            return Err(MessageError::Malformed(
                "the snapshot is not of the leader that sends it".to_owned(),
            ));
        }
        if let Some(answer) = self.has(&meta).await? {
            return Ok(answer);
        }
        // It takes long, and heartbeats are answered meanwhile.
        let (of, bytes) = (meta.clone(), data.clone());
        let opened = tokio::task::spawn_blocking(move || unpack(&of, &bytes).map(Box::new)).await;
        let opened = opened.map_err(|error| MessageError::Unavailable(error.to_string()))?;
        let state = opened.map_err(|error| MessageError::Malformed(error.to_string()))?;
        let snapshot = RaftSnapshot { meta, snapshot: Packed { bytes: data, state: Some(state) } };
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => Ok(ChunkAnswer::Installed(response)),
            Err(fatal) => Err(MessageError::Unavailable(fatal.to_string())),
        }
    }

    /// Refuses a snapshot that contradicts what this node knows to be committed.
    async fn has(&self, meta: &SnapshotMeta) -> Result<Option<ChunkAnswer>, MessageError> {
        let offered = meta.last_log_id;
        let known = self
            .raft
            .with_raft_state(move |state| {
                let committed = state.local_committed().copied();
                (committed, *state.vote_ref())
            })
            .await
            .map_err(|fatal| MessageError::Unavailable(fatal.to_string()))?;
        let (committed, vote) = known;
        if offered <= committed {
            return Ok(Some(ChunkAnswer::Installed(SnapshotResponse::<TypeConfig>::new(vote))));
        }
        if offered.map(|id| id.index) <= committed.map(|id| id.index) {
            return Err(MessageError::Malformed("the snapshot contradicts committed entries".to_owned()));
        }
        Ok(None)
    }
}

/// Adds a part; answers the whole once it is complete and undamaged.
fn collect(incoming: &mut Option<Incoming>, chunk: &Chunk) -> Result<Option<Bytes>, MessageError> {
    let wrong = |why: &str| MessageError::Malformed(why.to_owned());
    if chunk.total > SNAPSHOT_MAX || chunk.data.len() > temps_wire::MESSAGE_MAX {
        return Err(wrong("the snapshot is too large"));
    }
    let current =
        incoming.take().filter(|i| chunk.offset > 0 && i.digest == chunk.digest && i.total == chunk.total);
    let mut current = match current {
        Some(current) => current,
        None => Incoming { digest: chunk.digest, total: chunk.total, data: Vec::new(), hash: Sha256::new() },
    };
    let have = current.data.len() as u64;
    if chunk.offset != have {
        *incoming = Some(current);
        return Ok(None);
    }
    current.data.extend_from_slice(&chunk.data);
    current.hash.update(&chunk.data);
    let have = current.data.len() as u64;
    if have > chunk.total || (chunk.data.is_empty() && have < chunk.total) {
        return Err(wrong("the parts of the snapshot do not add up"));
    }
    if have < chunk.total {
        *incoming = Some(current);
        return Ok(None);
    }
    let digest: [u8; 32] = current.hash.finalize().into();
    if digest != current.digest {
        return Err(wrong("the snapshot was damaged on its way"));
    }
    Ok(Some(Bytes::from(current.data)))
}
