//! Stores the pack of a push in its workspace.

use std::fs;
use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use temps_core::model::CloneKind;
use tokio::io::AsyncWriteExt;

use super::request::PushRequest;
use crate::limits::MAX_PACK_BYTES;
use crate::process::{read_pipe, run_git};
use crate::workspace::Workspace;

/// Stores the pack, and checks that no object of the pushed refs is missing.
pub(super) async fn store(
    workspace: &Workspace,
    request: &PushRequest,
    pack: BoxStream<'static, Bytes>,
) -> Result<(), String> {
    write_shallow_file(workspace, &request.shallow_commits)
        .map_err(|error| format!("this node cannot store the pushed commits: {error}"))?;
    let result = match index_pack(workspace, pack).await {
        Ok(()) => rev_list(workspace, request, &["--objects", "--quiet", "--not", "--alternate-refs"]).await,
        Err(error) => Err(error),
    };
    if result.is_err() {
        workspace.check_cache().await;
    }
    result.map(drop)
}

/// Returns whether the client's clone is shallow or complete. Returns `None` (unknown) if the clone is not
/// shallow, but no pushed commit has a parent. Such a push does not prove that the client has the history:
/// some CI jobs create a new repository for every push.
pub(super) async fn clone_kind(workspace: &Workspace, request: &PushRequest) -> Option<CloneKind> {
    if !request.shallow_commits.is_empty() {
        return Some(CloneKind::Shallow);
    }
    let child_commit = rev_list(workspace, request, &["-1", "--min-parents=1"]).await.ok()?;
    (!child_commit.is_empty()).then_some(CloneKind::Complete)
}

/// Marks the client's shallow commits. A complete clone sends the history that the shallow cache lacks.
fn write_shallow_file(workspace: &Workspace, commits: &[String]) -> io::Result<()> {
    let path = workspace.shallow_file();
    if commits.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    let cached_commits = fs::read_to_string(&path).unwrap_or_default();
    fs::write(path, format!("{cached_commits}{}\n", commits.join("\n")))
}

async fn index_pack(workspace: &Workspace, mut pack: BoxStream<'static, Bytes>) -> Result<(), String> {
    let map_error = |error| format!("cannot run git on this node: {error}");
    let mut git = workspace.command("git").await?;
    git.args(["index-pack", "--stdin", "--fix-thin", &format!("--max-input-size={MAX_PACK_BYTES}")]);
    let mut process = workspace.sandbox.spawn(&mut git).map_err(map_error)?;
    let (stdin, stdout, stderr) =
        (process.child.stdin.take(), process.child.stdout.take(), process.child.stderr.take());
    // The client keeps its stream open after the pack, and git exits at the pack's end.
    let forward_pack = async {
        if let Some(mut stdin) = stdin {
            while let Some(bytes) = pack.next().await
                && stdin.write_all(&bytes).await.is_ok()
            {}
        }
        std::future::pending().await
    };
    let (_, errors) = tokio::select! {
        output = async { tokio::join!(read_pipe(stdout), read_pipe(stderr)) } => output,
        never = forward_pack => never,
    };
    if process.child.wait().await.map_err(map_error)?.success() {
        Ok(())
    } else {
        Err(format!("git cannot read the pushed objects: {}", errors.trim()))
    }
}

/// Runs `git rev-list` on the pushed hashes.
async fn rev_list(workspace: &Workspace, request: &PushRequest, flags: &[&str]) -> Result<String, String> {
    let hashes: String = request.push.updates.iter().map(|update| format!("{}\n", update.commit)).collect();
    let mut git = workspace.command("git").await?;
    run_git(&workspace.sandbox, git.args(["rev-list", "--stdin"]).args(flags), &hashes).await
}
