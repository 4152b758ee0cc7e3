//! The receiving side of `git push`: the server relays bytes between the client and `git receive-pack`.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use temps_api::backends::{Push, PushStage, Repositories};
use temps_wire::proto::CommandOutput;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::GitCaches;
use crate::workspace::Workspace;

/// Number of output chunks buffered for a slow client.
const OUTPUT_QUEUE_LEN: usize = 16;
const CHUNK_BYTES: usize = 32 * 1024;
/// Size of git's flush packet. A client with no commands sends only this packet.
const FLUSH_PACKET_BYTES: usize = 4;

type OutputSender = mpsc::Sender<Result<CommandOutput, String>>;

impl Repositories for GitCaches {
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let (tx, rx) = mpsc::channel(OUTPUT_QUEUE_LEN);
        let caches = self.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let code = receive(&caches, &push, input, &tx).await;
            let final_output =
                code.map(|code| CommandOutput { exit_code: Some(code), ..CommandOutput::default() });
            // Ignore send errors, because the client may have disconnected.
            let _ = tx.send(final_output).await;
        }));
        stream::unfold((rx, task), async |(mut rx, task)| Some((rx.recv().await?, (rx, task)))).boxed()
    }
}

/// Runs `git receive-pack` and returns its exit code.
async fn receive(
    caches: &GitCaches,
    push: &Push,
    mut input: BoxStream<'static, Bytes>,
    output: &OutputSender,
) -> Result<u32, String> {
    let workspace = Workspace::open(&caches.0, &push.project).await?;
    let mut git = workspace.command("git").await?;
    git.arg("receive-pack").args(match push.stage {
        PushStage::Full => &[][..],
        PushStage::Advertisement => &["--stateless-rpc", "--advertise-refs"],
        PushStage::Request => &["--stateless-rpc"],
    });
    workspace.set_hook_env(git.arg(&workspace.repository), &push.token, &push.directory, None)?;
    let map_error = |error| format!("cannot run git on this node: {error}");
    let mut process = workspace.sandbox.spawn(&mut git).map_err(map_error)?;
    let child = &mut process.child;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let mut received_bytes = 0;
    let forward_input = async {
        if let Some(mut stdin) = stdin {
            while let Some(bytes) = input.next().await {
                received_bytes += bytes.len();
                if stdin.write_all(&bytes).await.is_err() {
                    break;
                }
            }
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        _ = async { tokio::join!(relay_output(stdout, "out", output), relay_output(stderr, "err", output)) } => {}
        () = forward_input => {}
        reason = workspace.wait_until_disk_full() => return Err(reason),
    }
    let status = child.wait().await.map_err(map_error)?;
    // Finish in a separate task, because the client may disconnect as soon as it has git's final output.
    let finish_task = tokio::spawn(async move {
        match workspace.read_report() {
            Some(report) => workspace.cache_commits(&report).await,
            None if received_bytes > FLUSH_PACKET_BYTES => workspace.check_cache().await,
            None => {}
        }
    });
    finish_task.await.map_err(|error| error.to_string())?;
    Ok(status.code().and_then(|code| u32::try_from(code).ok()).unwrap_or(u32::MAX))
}

async fn relay_output(pipe: Option<impl AsyncRead + Unpin>, stream: &str, output: &OutputSender) {
    let Some(mut pipe) = pipe else { return };
    let mut buf = vec![0; CHUNK_BYTES];
    while let Ok(n @ 1..) = pipe.read(&mut buf).await {
        let text = Bytes::copy_from_slice(&buf[..n]);
        let chunk = CommandOutput { stream: stream.to_owned(), text, exit_code: None };
        if output.send(Ok(chunk)).await.is_err() {
            return;
        }
    }
}
