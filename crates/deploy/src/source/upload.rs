//! Uploads a bundle in chunks, with a progress bar on terminals.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use temps_wire::client::Client;
use temps_wire::proto::BundleChunk;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::exit::Failure;
use crate::screen::Screen;
use temps_project::bundle::Bundle;

const CHUNK_BYTES: usize = 256 * 1024;
const READ_AHEAD_CHUNKS: usize = 4;

/// Uploads a bundle and returns the names of the nodes that store it. A retry restarts from the first byte.
pub(super) async fn upload(
    client: &Client,
    bundle: Bundle,
    screen: &mut Screen,
) -> Result<Vec<String>, Failure> {
    let (digest, bytes) = (bundle.digest, bundle.bytes);
    let file = Arc::new(bundle.file);
    let (bytes_sent, total) = (Arc::new(AtomicU64::new(0)), AtomicU64::new(bytes));
    let request = client.call(|mut api| {
        bytes_sent.store(0, Ordering::Relaxed);
        let mut header = BundleChunk { digest: digest.clone(), bytes, data: Default::default() };
        let chunks = stream_chunks(Arc::clone(&file), Arc::clone(&bytes_sent), move |data| BundleChunk {
            data: data.into(),
            ..std::mem::take(&mut header)
        });
        async move { api.put_bundle(chunks).await }
    });
    let response = with_progress_bar(screen, "Sending", &bytes_sent, &total, request).await?;
    Ok(response.nodes)
}

/// Streams the file in chunks from a blocking thread, which stops when the receiver is dropped.
pub(super) fn stream_chunks<T: Send + 'static>(
    file: Arc<File>,
    bytes_sent: Arc<AtomicU64>,
    mut to_message: impl FnMut(Vec<u8>) -> T + Send + 'static,
) -> ReceiverStream<T> {
    let (sender, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
    tokio::task::spawn_blocking(move || {
        let mut offset = 0;
        loop {
            let mut data = vec![0; CHUNK_BYTES];
            #[cfg(unix)]
            let result = std::os::unix::fs::FileExt::read_at(&*file, &mut data, offset);
            #[cfg(windows)]
            let result = std::os::windows::fs::FileExt::seek_read(&*file, &mut data, offset);
            let n = match result {
                Ok(n @ 1..) => n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // Reading our own temp file fails only on a disk error. The cluster then rejects the truncated
                // upload because its digest and size are wrong.
                Ok(0) | Err(_) => return,
            };
            data.truncate(n);
            if sender.blocking_send(to_message(data)).is_err() {
                return;
            }
            offset += n as u64;
            bytes_sent.store(offset, Ordering::Relaxed);
        }
    });
    ReceiverStream::new(receiver)
}

/// Awaits `task`, showing a progress bar if the terminal supports it.
pub(super) async fn with_progress_bar<T>(
    screen: &Screen,
    label: &'static str,
    done: &AtomicU64,
    total: &AtomicU64,
    task: impl Future<Output = T>,
) -> T {
    if !screen.options.can_redraw {
        return task.await;
    }
    let style = ProgressStyle::with_template("  {msg}  {bar:30}  {bytes} of {total_bytes}  {bytes_per_sec}")
        .expect("the progress bar template should be valid");
    let bar = ProgressBar::new(0).with_message(label).with_style(style);
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let mut task = std::pin::pin!(task);
    let result = loop {
        tokio::select! {
            result = &mut task => break result,
            _ = ticks.tick() => {
                bar.set_length(total.load(Ordering::Relaxed));
                bar.set_position(done.load(Ordering::Relaxed));
            }
        }
    };
    bar.finish_and_clear();
    result
}
