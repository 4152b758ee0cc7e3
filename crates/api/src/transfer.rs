//! Streams artifacts in chunks, and verifies received content against its declared size and digest.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use sha2::{Digest, Sha256};
use temps_wire::proto::{ArtifactChunk, BundleChunk};
use tokio::sync::Semaphore;
use tokio_util::io::ReaderStream;
use tonic::Status;

use crate::backends::{Artifacts, StoredArtifact};
use crate::limits;
use crate::result::{ApiResult, ApiStream};

/// Size of each message. Less than an HTTP/2 frame, so that the decoder's buffer stays small.
const CHUNK_BYTES: usize = 8 * 1024;
/// Base timeout for copying a bundle, and the extra time allowed per megabyte.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);
const COPY_TIMEOUT_PER_MB: Duration = Duration::from_secs(1);

/// A bundle chunk or an artifact chunk.
pub(crate) trait Chunk: Send + 'static {
    fn into_parts(self) -> (String, u64, Bytes);
}

impl Chunk for BundleChunk {
    fn into_parts(self) -> (String, u64, Bytes) {
        (self.digest, self.bytes, self.data)
    }
}

impl Chunk for ArtifactChunk {
    fn into_parts(self) -> (String, u64, Bytes) {
        (self.digest, self.bytes, self.data)
    }
}

pub(crate) struct IncomingArtifact {
    pub(crate) digest: String,
    pub(crate) bytes: u64,
    /// The content stream. It ends with an error if the content does not match `bytes` and `digest`.
    pub(crate) content: BoxStream<'static, io::Result<Bytes>>,
}

/// Starts receiving an artifact. The first chunk declares its digest and size.
pub(crate) async fn receive<C: Chunk>(
    mut chunks: impl Stream<Item = Result<C, Status>> + Send + Unpin + 'static,
) -> ApiResult<IncomingArtifact> {
    let first_chunk =
        chunks.next().await.ok_or_else(|| Status::invalid_argument("the upload stream is empty"))??;
    let (digest, bytes, data) = first_chunk.into_parts();
    limits::check_bundle(&digest, bytes)?;
    let remaining_data =
        chunks.map(|chunk| chunk.map(|chunk| chunk.into_parts().2).map_err(io::Error::other));
    Ok(verify_incoming_artifact(&digest, bytes, stream::iter([Ok(data)]).chain(remaining_data).boxed()))
}

/// Wraps `content` so that it is verified against `digest` and `bytes`.
pub(crate) fn verify_incoming_artifact(
    digest: &str,
    bytes: u64,
    content: BoxStream<'static, io::Result<Bytes>>,
) -> IncomingArtifact {
    let verifier =
        DigestVerifier { content, digest: digest.to_owned(), remaining_bytes: bytes, hasher: Sha256::new() };
    let content = stream::try_unfold(verifier, |mut verifier| async {
        let Some(data) = verifier.content.try_next().await? else {
            return verifier.finish().map(|()| None);
        };
        let remaining_bytes = verifier.remaining_bytes.checked_sub(data.len() as u64);
        verifier.remaining_bytes = remaining_bytes
            .ok_or_else(|| invalid_data_error("the bundle is larger than its declared size"))?;
        verifier.hasher.update(&data);
        Ok(Some((data, verifier)))
    });
    IncomingArtifact { digest: digest.to_owned(), bytes, content: content.boxed() }
}

/// Runs a call to another node with a timeout that grows with the bundle's size, `bytes`.
pub(crate) async fn with_timeout<T>(bytes: u64, call: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
    let timeout = COPY_TIMEOUT + COPY_TIMEOUT_PER_MB * u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
    tokio::time::timeout(timeout, call)
        .await
        .map_err(|_| Status::deadline_exceeded("timed out copying the bundle"))?
}

/// Stores an upload. If the artifact is already stored, the upload is still read and verified, because only
/// its content proves that the sender has the artifact.
pub(crate) async fn store(artifacts: &dyn Artifacts, incoming: IncomingArtifact) -> ApiResult<()> {
    let result = match artifacts.has(&incoming.digest).await {
        true => incoming.content.try_for_each(|_| async { Ok(()) }).await,
        false => artifacts.store(&incoming.digest, incoming.bytes, incoming.content).await,
    };
    result.map_err(|e| crate::refusal::store_status(&e))
}

struct DigestVerifier {
    content: BoxStream<'static, io::Result<Bytes>>,
    digest: String,
    remaining_bytes: u64,
    hasher: Sha256,
}

impl DigestVerifier {
    fn finish(&mut self) -> io::Result<()> {
        if self.remaining_bytes > 0 {
            return Err(invalid_data_error(&format!(
                "the bundle is {} bytes shorter than its declared size",
                self.remaining_bytes
            )));
        }
        let actual_digest = hex::encode(self.hasher.finalize_reset());
        if actual_digest == self.digest {
            Ok(())
        } else {
            Err(invalid_data_error("the bundle does not match its declared digest"))
        }
    }
}

fn invalid_data_error(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Like [`artifact_chunks`], but limits concurrent reads. Sends the header immediately, then waits for a
/// permit before sending the content.
pub(crate) fn throttled_chunks(
    digest: &str,
    artifact: StoredArtifact,
    permits: Arc<Semaphore>,
) -> ApiStream<ArtifactChunk> {
    let mut chunks = artifact_chunks(digest, artifact);
    stream::once(async move {
        let header = stream::iter(chunks.next().await);
        let content = stream::once(async move {
            // The semaphore is never closed, and streaming without a permit would be harmless.
            let permit = permits.acquire_owned().await.ok();
            chunks.map(move |chunk| {
                let _held_permit = &permit;
                chunk
            })
        });
        header.chain(content.flatten())
    })
    .flatten()
    .boxed()
}

/// Streams an artifact to another node: a header chunk, then the content.
pub(crate) fn artifact_chunks(digest: &str, artifact: StoredArtifact) -> ApiStream<ArtifactChunk> {
    let header = ArtifactChunk { digest: digest.to_owned(), bytes: artifact.bytes, data: Bytes::new() };
    let content = ReaderStream::with_capacity(artifact.content, CHUNK_BYTES)
        .map_ok(|data| ArtifactChunk { data, ..ArtifactChunk::default() })
        .map_err(|e| crate::refusal::store_status(&e));
    stream::once(async { Ok(header) }).chain(content).boxed()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::stream::{self, StreamExt, TryStreamExt};
    use sha2::{Digest, Sha256};
    use temps_wire::proto::BundleChunk;

    use super::receive;

    async fn receive_all(digest: &str, bytes: u64, parts: &[&'static str]) -> Result<String, String> {
        let mut chunks: Vec<_> = parts
            .iter()
            .map(|part| {
                Ok(BundleChunk { data: Bytes::from_static(part.as_bytes()), ..BundleChunk::default() })
            })
            .collect();
        if let Some(Ok(first_chunk)) = chunks.first_mut() {
            first_chunk.digest = digest.to_owned();
            first_chunk.bytes = bytes;
        }
        let incoming_artifact =
            receive(stream::iter(chunks).boxed()).await.map_err(|s| s.message().to_owned())?;
        let content: Vec<Bytes> = incoming_artifact.content.try_collect().await.map_err(|e| e.to_string())?;
        Ok(String::from_utf8(content.concat()).unwrap())
    }

    #[tokio::test]
    async fn rejects_content_with_wrong_size_or_digest() {
        let digest = hex::encode(Sha256::digest("hello"));
        assert_eq!(receive_all(&digest, 5, &["he", "", "llo"]).await.as_deref(), Ok("hello"));
        for (bytes, parts, expected) in [
            (5, &["hell"][..], "the bundle is 1 bytes shorter than its declared size"),
            (5, &["hello", "!"], "the bundle is larger than its declared size"),
            (4, &["hello"], "the bundle is larger than its declared size"),
            (5, &["hullo"], "the bundle does not match its declared digest"),
            (0, &["x"], "the bundle is 0 bytes; the size must be between 1 byte and 4.2GB"),
            (5, &[], "the upload stream is empty"),
        ] {
            assert_eq!(receive_all(&digest, bytes, parts).await, Err(expected.to_owned()), "{parts:?}");
        }
        for digest in ["", "abc", "../../../etc/passwd", &digest.to_uppercase()] {
            assert!(
                receive_all(digest, 5, &["hello"]).await.unwrap_err().contains("64 lower-case"),
                "{digest}"
            );
        }
    }
}
