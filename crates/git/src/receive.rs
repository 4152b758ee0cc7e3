//! The receiving side of `git push`: the server relays bytes between the client and `git receive-pack`.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use temps_api::parts::{Push, PushPart, Repositories};
use temps_wire::proto::CommandOutput;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::Caches;
use crate::workspace::Workspace;

/// Blocks of output that wait for a slow reader, and the size of each in bytes.
const WAITING: usize = 16;
const BLOCK: usize = 32 * 1024;
/// Input without a command is one flush packet of this many bytes.
const FLUSH: usize = 4;

type Output = mpsc::Sender<Result<CommandOutput, String>>;

impl Repositories for Caches {
    fn receive(
        &self,
        push: Push,
        input: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let (output, printed) = mpsc::channel(WAITING);
        let caches = self.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let code = receive(&caches, &push, input, &output).await;
            let last = code.map(|code| CommandOutput { exit_code: Some(code), ..CommandOutput::default() });
            // The client may have gone.
            let _ = output.send(last).await;
        }));
        stream::unfold((printed, task), async |(mut printed, task)| {
            Some((printed.recv().await?, (printed, task)))
        })
        .boxed()
    }
}

/// Returns the exit code of git.
async fn receive(
    caches: &Caches,
    push: &Push,
    mut input: BoxStream<'static, Bytes>,
    output: &Output,
) -> Result<u32, String> {
    let workspace = Workspace::open(&caches.0, &push.project).await?;
    let mut git = workspace.command("git").await?;
    git.arg("receive-pack").args(match push.part {
        PushPart::Whole => &[][..],
        PushPart::Offer => &["--stateless-rpc", "--advertise-refs"],
        PushPart::Request => &["--stateless-rpc"],
    });
    workspace.request(git.arg(&workspace.repository), &push.token, &push.directory, None)?;
    let failed = |why| format!("git cannot be run on this node: {why}");
    let mut running = workspace.sandbox.spawn(&mut git).map_err(failed)?;
    let child = &mut running.child;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let mut received = 0;
    let forward = async {
        if let Some(mut stdin) = stdin {
            while let Some(bytes) = input.next().await {
                received += bytes.len();
                if stdin.write_all(&bytes).await.is_err() {
                    break;
                }
            }
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        _ = async { tokio::join!(copy(stdout, "out", output), copy(stderr, "err", output)) } => {}
        () = forward => {}
        why = workspace.disk_full() => return Err(why),
    }
    let status = child.wait().await.map_err(failed)?;
    // The client may hang up as soon as it has git's last word.
    let finish = tokio::spawn(async move {
        match workspace.report() {
            Some(report) => workspace.keep(&report).await,
            None if received > FLUSH => workspace.check_cache().await,
            None => {}
        }
    });
    finish.await.map_err(|why| why.to_string())?;
    Ok(status.code().and_then(|code| u32::try_from(code).ok()).unwrap_or(u32::MAX))
}

async fn copy(from: Option<impl AsyncRead + Unpin>, stream: &str, output: &Output) {
    let Some(mut from) = from else { return };
    let mut block = vec![0; BLOCK];
    while let Ok(n @ 1..) = from.read(&mut block).await {
        let text = Bytes::copy_from_slice(&block[..n]);
        let piece = CommandOutput { stream: stream.to_owned(), text, exit_code: None };
        if output.send(Ok(piece)).await.is_err() {
            return;
        }
    }
}
