//! The body of an upload. It can be read repeatedly, so that a failed request can be retried.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::{Stream, stream};
use parking_lot::Mutex;

use crate::store::run_blocking;

const CHUNK_BYTES: u64 = 256 << 10;

trait Content: Read + Seek + Send {}
impl<T: Read + Seek + Send> Content for T {}

pub(super) struct Upload {
    content: Arc<Mutex<dyn Content>>,
    pub(super) bytes: u64,
    /// The MD5 checksum of the content, in Base64.
    pub(super) md5: String,
}

impl Upload {
    pub(super) async fn new(mut content: impl Read + Seek + Send + 'static) -> io::Result<Self> {
        run_blocking(move || {
            let mut checksum = md5::Context::new();
            content.rewind()?;
            let bytes = io::copy(&mut content, &mut checksum)?;
            let md5 = BASE64_STANDARD.encode(checksum.finalize().0);
            Ok(Self { content: Arc::new(Mutex::new(content)), bytes, md5 })
        })
        .await
    }

    /// Streams the content from its start. Each stream has its own read position, because the connection of a
    /// failed attempt may still be reading an earlier stream.
    pub(super) fn chunks(&self) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
        let (content, bytes) = (Arc::clone(&self.content), self.bytes);
        stream::try_unfold(0, move |position| {
            let content = Arc::clone(&content);
            run_blocking(move || {
                let length = CHUNK_BYTES.min(bytes - position);
                let mut chunk = vec![0; length as usize];
                let mut content = content.lock();
                content.seek(SeekFrom::Start(position))?;
                content.read_exact(&mut chunk)?;
                Ok((length > 0).then(|| (chunk.into(), position + length)))
            })
        })
    }
}
