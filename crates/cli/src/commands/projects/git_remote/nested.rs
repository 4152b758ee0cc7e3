//! Runs the nested `git push`, which adds the submodule and Git LFS files that git would omit.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use temps_core::pushed_refs::TAG_PREFIX;
use temps_project::git::{self, FILES_REF_PREFIX, IDEMPOTENCY_KEY_OPTION, ObjectStores};
use temps_wire::client::new_idempotency_key;

use super::refs::RemoteRefs;
use super::{GitRemoteArgs, MAX_ATTEMPTS, RETRY_MARKER_VAR};
use crate::exit::Failure;

/// Prefix of the error line that the nested `git push` prints on failure. The line is redundant, so it is
/// hidden.
const PUSH_FAILED_PREFIX: &[u8] = b"error: failed to push some refs to 'ext::";

/// Maximum number of tags to push by name. Larger sets are pushed with a wildcard refspec.
const MAX_NAMED_TAGS: usize = 500;

/// Pushes `refspecs` with a nested `git push`, and returns a status line for each ref.
pub(super) fn push(
    args: &GitRemoteArgs,
    options: &[String],
    refspecs: &[String],
    remote_refs: &RemoteRefs,
) -> Result<String, Failure> {
    let scratch_dir = tempfile::Builder::new().prefix("temps-push-").tempdir()?;
    let stores = ObjectStores {
        repository: PathBuf::from("."),
        scratch_dir: scratch_dir.path().to_owned(),
        submodule_dirs: submodule_git_dirs(Path::new(".")),
    };
    let pinned: Vec<_> = refspecs.iter().map(|refspec| pin_to_commit(Path::new("."), refspec)).collect();
    let with_pattern = use_tag_pattern(&pinned);
    // Flattening creates an extra commit that inlines a ref's submodule and LFS files. Skip it for a large
    // set of tags if this clone has no such files, because searching thousands of commits is slow.
    let flattens_tags = with_pattern.is_none() || !stores.submodule_dirs.is_empty() || has_lfs_files();
    let mut extra_refspecs = Vec::new();
    for refspec in &pinned {
        let (src, dst) = refspec.trim_start_matches('+').rsplit_once(':').unwrap_or((refspec, ""));
        // If the other default branch (`main` or `master`) is ahead of this one, push its commit too. The
        // node needs both commits to detect that this branch is behind. It does not store refs with this
        // prefix.
        if let Some(hash) = remote_refs.default_branch_ahead(src, dst) {
            extra_refspecs.push(format!("+{hash}:{FILES_REF_PREFIX}ahead/{dst}"));
        }
        if !src.is_empty()
            && (flattens_tags || !src.starts_with(TAG_PREFIX))
            && let Some(commit) = git::flatten(&stores, src)
        {
            extra_refspecs
                .push(format!("+{commit}:{FILES_REF_PREFIX}{}", dst.strip_prefix("refs/").unwrap_or(dst)));
        }
    }
    // Linux needs /proc for `current_exe`. Without it, find the program the way git did.
    let program =
        std::env::current_exe().map_or_else(|_| "temps".to_owned(), |path| path.display().to_string());
    let escape_arg = |arg: &str| arg.replace('%', "%%").replace(' ', "% ");
    let address = format!(
        "ext::{} git-remote {} {} %S",
        escape_arg(&program),
        escape_arg(&args.name),
        escape_arg(&args.url)
    );
    let mut git = std::process::Command::new("git");
    // The idempotency key keeps a retry from redeploying the commit over a newer one. Pass the key first,
    // because older nodes read only a limited number of push options.
    git.args(["-c", "protocol.ext.allow=always", "-c", "push.negotiate=false", "push", "--porcelain"])
        // The outer git has already applied the user's hooks and settings.
        .args(["--no-verify", "--no-follow-tags", "--no-signed", "--recurse-submodules=no"])
        .arg(format!("--push-option={IDEMPOTENCY_KEY_OPTION}{}", new_idempotency_key()))
        .args(options)
        .arg(&address)
        .args(with_pattern.as_deref().unwrap_or(&pinned))
        .args(extra_refspecs)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    if !stores.submodule_dirs.is_empty() || stores.scratch_dir.join("objects").exists() {
        let inherited_alternates = std::env::var("GIT_ALTERNATE_OBJECT_DIRECTORIES").unwrap_or_default();
        let paths = [stores.alternates(), inherited_alternates].into_iter().filter(|part| !part.is_empty());
        git.env("GIT_ALTERNATE_OBJECT_DIRECTORIES", paths.collect::<Vec<_>>().join(git::PATH_LIST_SEPARATOR));
    }
    let retry_marker = scratch_dir.path().join("lost");
    git.env(RETRY_MARKER_VAR, &retry_marker);
    let mut attempts = 0;
    loop {
        attempts += 1;
        if attempts == MAX_ATTEMPTS {
            git.env_remove(RETRY_MARKER_VAR);
        }
        let mut child = git.spawn()?;
        let stderr = child.stderr.take();
        let stderr_thread =
            std::thread::spawn(move || stderr.map(|stderr| forward_stderr(stderr, &mut std::io::stderr())));
        let output = child.wait_with_output()?;
        // A failure to forward stderr must not fail the push.
        let _ = stderr_thread.join();
        if std::fs::remove_file(&retry_marker).is_err() {
            return Ok(status_lines(&String::from_utf8_lossy(&output.stdout), refspecs, remote_refs));
        }
    }
}

/// Replaces a source such as a branch by its hash. A retry must send what the first attempt sent, even if the user
/// has committed since, because the cluster answers it with the first attempt's deployment.
fn pin_to_commit(repository: &Path, refspec: &str) -> String {
    let force = if refspec.starts_with('+') { "+" } else { "" };
    let pin = |(src, dst): (&str, &str)| {
        let is_movable = !src.is_empty() && !src.starts_with(TAG_PREFIX);
        let hash = is_movable.then(|| git::run(repository, &["rev-parse", "--verify", "--quiet", src]))??;
        Some(format!("{force}{}:{dst}", hash.trim_end()))
    };
    refspec.trim_start_matches('+').rsplit_once(':').and_then(pin).unwrap_or_else(|| refspec.to_owned())
}

/// Replaces the refspecs of many tags with one wildcard refspec, plus negative refspecs for the tags that are
/// not pushed. This is faster, because Git compares each named ref with every local ref, which takes minutes
/// for 10,000 tags.
fn use_tag_pattern(refspecs: &[String]) -> Option<Vec<String>> {
    let (tags, mut others): (Vec<_>, Vec<_>) =
        refspecs.iter().cloned().partition(|refspec| refspec.contains(TAG_PREFIX));
    let force = if tags.get(MAX_NAMED_TAGS)?.starts_with('+') { "+" } else { "" };
    let mut names = BTreeSet::new();
    for refspec in &tags {
        let (src, dst) = refspec.strip_prefix(force)?.split_once(':')?;
        names.insert((src == dst && src.starts_with(TAG_PREFIX)).then_some(src)?);
    }
    let local = git::run(Path::new("."), &["for-each-ref", "--format=%(refname)", TAG_PREFIX])?;
    others.push(format!("{force}{TAG_PREFIX}*:{TAG_PREFIX}*"));
    others.extend(local.lines().filter(|name| !names.contains(name)).map(|name| format!("^{name}")));
    Some(others)
}

fn has_lfs_files() -> bool {
    let git_dir = git::run(Path::new("."), &["rev-parse", "--git-common-dir"]);
    git_dir.is_none_or(|git_dir| Path::new(git_dir.trim_end()).join("lfs").exists())
}

/// Forwards the stderr of the nested `git push`. Drops the redundant failure line, which shows the internal
/// `ext::` address.
fn forward_stderr(mut stderr: impl Read, out: &mut impl Write) -> std::io::Result<()> {
    let (mut buf, mut line) = ([0; 4_096], Vec::new());
    loop {
        let n = stderr.read(&mut buf)?;
        for byte in &buf[..n] {
            line.push(*byte);
            if matches!(byte, b'\n' | b'\r') {
                if !line.starts_with(PUSH_FAILED_PREFIX) {
                    out.write_all(&line)?;
                }
                line.clear();
            }
        }
        // Flush a partial line, such as progress output, unless it could be the start of git's "failed to
        // push" line.
        if (n == 0 || !PUSH_FAILED_PREFIX.starts_with(&line)) && !line.starts_with(PUSH_FAILED_PREFIX) {
            out.write_all(&line)?;
            line.clear();
        }
        out.flush()?;
        if n == 0 {
            return Ok(());
        }
    }
}

/// Returns the `.git` directories of all checked-out submodules.
fn submodule_git_dirs(root: &Path) -> Vec<PathBuf> {
    let script = "git rev-parse --path-format=absolute --git-common-dir";
    let output = git::run(root, &["submodule", "--quiet", "foreach", "--recursive", script]);
    output.unwrap_or_default().lines().map(PathBuf::from).filter(|path| path.is_dir()).collect()
}

/// Converts porcelain output into one status line per ref: `ok refs/heads/main` or `error refs/heads/main
/// REASON`.
fn status_lines(porcelain: &str, refspecs: &[String], remote_refs: &RemoteRefs) -> String {
    let lines =
        porcelain.lines().map(|line| line.split('\t').collect::<Vec<_>>()).filter(|parts| parts.len() >= 3);
    let entries: BTreeMap<_, _> =
        lines.filter_map(|parts| Some((parts[1].rsplit(':').next()?, parts))).collect();
    let mut report = String::new();
    for refspec in refspecs {
        let (src, dst) = refspec.rsplit_once(':').unwrap_or(("", refspec));
        match entries.get(dst) {
            Some(parts) if parts[0] != "!" => {
                report.push_str(&format!("ok {dst}\n{}", remote_refs.status_options(src, dst)))
            }
            Some(parts) => {
                let reason = parts[2]
                    .split_once('(')
                    .map_or(parts[2], |(_, reason)| reason.strip_suffix(')').unwrap_or(reason));
                report.push_str(&format!("error {dst} {reason}\n"));
            }
            None => report.push_str(&format!("error {dst} not pushed\n")),
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use temps_project::git;

    use super::{RemoteRefs, forward_stderr, pin_to_commit, status_lines};

    #[test]
    fn retry_sends_the_commit_of_the_first_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let run = |line: &str| git::run(dir.path(), &Vec::from_iter(line.split(' '))).unwrap();
        run("init -b main");
        run("-c user.name=Ann -c user.email=ann@example.com commit --allow-empty -m first");
        let pinned = pin_to_commit(dir.path(), "+refs/heads/main:refs/heads/live");
        assert_eq!(pinned, format!("+{}:refs/heads/live", run("rev-parse HEAD").trim_end()));
        for unchanged in [":refs/heads/old", "refs/tags/v1:refs/tags/v1"] {
            assert_eq!(pin_to_commit(dir.path(), unchanged), unchanged);
        }
    }

    #[test]
    fn reports_status_of_each_ref() {
        let porcelain = "To ext::temps\n*\trefs/heads/main:refs/heads/main\t[new branch]\n!\trefs/heads/x:refs/heads/x\t[remote rejected] (the deployment failed)\nDone\n";
        let refspecs = ["+refs/heads/main:refs/heads/main", "refs/heads/x:refs/heads/x", ":refs/heads/y"];
        let refspecs = refspecs.map(str::to_owned);
        assert_eq!(
            status_lines(porcelain, &refspecs, &RemoteRefs::default()),
            "ok refs/heads/main\nerror refs/heads/x the deployment failed\nerror refs/heads/y not pushed\n"
        );
    }

    #[test]
    fn drops_redundant_failure_line() {
        let mut out = Vec::new();
        let stderr =
            b"remote: no\nerror: failed to push some refs to 'ext::temps %S'\nremote: 5%\rremote: 9%";
        forward_stderr(&stderr[..], &mut out).unwrap();
        assert_eq!(out, b"remote: no\nremote: 5%\rremote: 9%");
    }
}
