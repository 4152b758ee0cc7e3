//! Receives a snapshot from the leader in chunks, verifies it and installs it.

use std::sync::Arc;

use bytes::Bytes;
use openraft::Snapshot as RaftSnapshot;
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

use crate::message::{ChunkResponse, MessageError, SnapshotChunk};
use crate::snapshot::{SnapshotPayload, decode_state};
use crate::types::{Raft, SnapshotMeta};

const MAX_SNAPSHOT_BYTES: u64 = 1024 * 1024 * 1024;

struct PartialSnapshot {
    digest: [u8; 32],
    total_bytes: u64,
    data: Vec<u8>,
    /// Running hash of the bytes received so far.
    hash: Sha256,
}

/// Receives and installs one snapshot at a time.
#[derive(Clone)]
pub(crate) struct SnapshotInstaller {
    raft: Raft,
    incoming: Arc<Mutex<Option<PartialSnapshot>>>,
}

impl SnapshotInstaller {
    pub(crate) fn new(raft: Raft) -> Self {
        Self { raft, incoming: Arc::default() }
    }

    /// Accepts a chunk, and installs the snapshot after the last one.
    pub(crate) async fn receive_chunk(&self, chunk: SnapshotChunk) -> Result<ChunkResponse, MessageError> {
        let mut incoming = Arc::clone(&self.incoming).lock_owned().await;
        let Some(data) = append_chunk(&mut incoming, &chunk)? else {
            let next_offset = incoming.as_ref().map_or(0, |incoming| incoming.data.len() as u64);
            return Ok(ChunkResponse::Next(next_offset));
        };
        // Installing a large snapshot can take longer than the leader's timeout. Use a separate task that
        // outlives the request, so that a retry does not restart the installation.
        let installer = self.clone();
        let task = tokio::spawn(async move {
            let _guard = incoming;
            installer.install(chunk, data).await
        });
        task.await.map_err(|error| MessageError::Unavailable(error.to_string()))?
    }

    /// Validates and installs a snapshot. Without the validation, openraft would panic on a snapshot that is
    /// inconsistent with the sender's vote or with committed entries.
    async fn install(&self, chunk: SnapshotChunk, data: Bytes) -> Result<ChunkResponse, MessageError> {
        let SnapshotChunk { vote, meta, .. } = chunk;
        let matches_vote =
            meta.last_log_id.is_some_and(|id| id.leader_id <= vote.leader_id) && vote.committed;
        if !matches_vote {
            return Err(MessageError::Malformed(
                "the snapshot is inconsistent with the sender's vote".to_owned(),
            ));
        }
        self.check_against_committed(&meta).await?;
        // Decoding is slow, so run it on a blocking thread to avoid delaying heartbeats.
        let task_meta = meta.clone();
        let bytes = data.clone();
        let decode_result =
            tokio::task::spawn_blocking(move || decode_state(&task_meta, &bytes).map(Box::new)).await;
        let decode_result = decode_result.map_err(|error| MessageError::Unavailable(error.to_string()))?;
        let state = decode_result.map_err(|error| MessageError::Malformed(error.to_string()))?;
        let snapshot = RaftSnapshot { meta, snapshot: SnapshotPayload { bytes: data, state: Some(state) } };
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => Ok(ChunkResponse::Installed(response)),
            Err(fatal) => Err(MessageError::Unavailable(fatal.to_string())),
        }
    }

    async fn check_against_committed(&self, meta: &SnapshotMeta) -> Result<(), MessageError> {
        let committed = self.raft.with_raft_state(|state| state.local_committed().copied()).await;
        let committed = committed.map_err(|fatal| MessageError::Unavailable(fatal.to_string()))?;
        let last = meta.last_log_id;
        if last > committed && last.map(|id| id.index) <= committed.map(|id| id.index) {
            return Err(MessageError::Malformed("the snapshot contradicts committed entries".to_owned()));
        }
        Ok(())
    }
}

/// Appends a chunk. Returns the full snapshot once it is complete and its digest matches.
fn append_chunk(
    incoming: &mut Option<PartialSnapshot>,
    chunk: &SnapshotChunk,
) -> Result<Option<Bytes>, MessageError> {
    let malformed = |reason: &str| MessageError::Malformed(reason.to_owned());
    if chunk.total_bytes > MAX_SNAPSHOT_BYTES || chunk.data.len() > temps_wire::MAX_MESSAGE_BYTES {
        return Err(malformed("the snapshot is too large"));
    }
    let partial = incoming
        .take()
        .filter(|i| chunk.offset > 0 && i.digest == chunk.digest && i.total_bytes == chunk.total_bytes);
    let mut partial = match partial {
        Some(partial) => partial,
        None => PartialSnapshot {
            digest: chunk.digest,
            total_bytes: chunk.total_bytes,
            data: Vec::new(),
            hash: Sha256::new(),
        },
    };
    let received_bytes = partial.data.len() as u64;
    if chunk.offset != received_bytes {
        *incoming = Some(partial);
        return Ok(None);
    }
    partial.data.extend_from_slice(&chunk.data);
    partial.hash.update(&chunk.data);
    let received_bytes = partial.data.len() as u64;
    if received_bytes > chunk.total_bytes || (chunk.data.is_empty() && received_bytes < chunk.total_bytes) {
        return Err(malformed("the snapshot chunks do not match its total size"));
    }
    if received_bytes < chunk.total_bytes {
        *incoming = Some(partial);
        return Ok(None);
    }
    let digest: [u8; 32] = partial.hash.finalize().into();
    if digest != partial.digest {
        return Err(malformed("the snapshot was corrupted in transit"));
    }
    Ok(Some(Bytes::from(partial.data)))
}
