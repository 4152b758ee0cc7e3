//! The git remote helper for `temps://` URLs, which git runs for `git push temps main`.
//!
//! Git tells the helper which refs to push. The helper adds the submodule and Git LFS files that git would
//! omit, then runs a nested `git push`. The nested git runs this program again as the transport to a node.

use std::io::{BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use temps_project::git::{self, FILES_REF_PREFIX, IDEMPOTENCY_KEY_OPTION, ObjectStores};
use temps_wire::client::{Api, ClientError, new_idempotency_key};
use temps_wire::proto::{CommandOutput, ListPreviewsRequest, Preview, RemovePreviewRequest, StartCommand};

use super::Console;
use super::exec::{forward_input, open_stream};
use crate::exit::{Code, Failure};
use crate::screen::escape;

/// Prefix of the error line that the nested `git push` prints on failure. The line is redundant, so it is
/// hidden.
const PUSH_FAILED_PREFIX: &[u8] = b"error: failed to push some refs to 'ext::";

/// Environment variable that holds the path of a marker file. The transport process creates the file if the
/// connection to its node drops during the push.
const RETRY_MARKER_VAR: &str = "TEMPS_PUSH_LOST";
/// Maximum number of push attempts if the connection to a node drops. Retrying on another node is safe
/// because a commit is deployed only once.
const MAX_ATTEMPTS: usize = 3;

#[derive(Clone, Debug, clap::Args)]
pub struct GitRemoteArgs {
    /// The name of the remote
    name: String,
    /// The remote URL: temps://PROJECT, or temps://PROJECT/DIRECTORY if temps.toml is in a subdirectory
    url: String,
    /// The git service to connect to on the node
    #[arg(hide = true)]
    service: Option<String>,
}

pub(super) async fn run(console: &mut Console, args: GitRemoteArgs) -> Result<Code, Failure> {
    let path = args.url.strip_prefix("temps://").unwrap_or(&args.url).trim_matches('/');
    let (context, path) = match path.split_once('@') {
        Some((context, path)) => (Some(context.to_owned()), path),
        None => (None, path),
    };
    let (project, directory) = path.split_once('/').unwrap_or((path, ""));
    if project.is_empty() {
        return Err(Failure::usage(format!("the remote URL {} has no project name", escape(&args.url)))
            .help("use a URL such as temps://my-app"));
    }
    console.settings.globals.context = context.or_else(|| console.settings.globals.context.take());
    let mut input = console.screen.take_input();
    if args.service.is_some() {
        let start = StartCommand {
            project: project.to_owned(),
            words: vec![directory.to_owned()],
            ..StartCommand::default()
        };
        return relay_push(console, start, input).await;
    }
    let mut options = Vec::new();
    let mut refspecs = Vec::new();
    loop {
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 {
            return Ok(Code::Success);
        }
        let line = line.trim_end();
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "capabilities" => console.screen.write_stdout(b"option\npush\n\n")?,
            // Git can delete only refs that the helper lists, so list the preview branches. Nodes may
            // disagree about a branch's commit, so report each commit as unknown (`?`) to keep git from
            // skipping a push.
            "list" if rest == "for-push" => {
                configure_local_lfs(&args);
                let previews = branch_previews(console, project).await.unwrap_or_default();
                let mut refs: String =
                    previews.iter().map(|preview| format!("? refs/heads/{}\n", preview.branch)).collect();
                refs.push('\n');
                console.screen.write_stdout(refs.as_bytes())?;
            }
            "list" | "fetch" | "import" | "connect" => {
                return Err(Failure::usage(
                    "Temps only accepts pushes; fetch from the upstream repository instead",
                ));
            }
            "option" => {
                let git_flag = translate_option(rest);
                console.screen.write_stdout(if git_flag.is_some() { b"ok\n" } else { b"unsupported\n" })?;
                options.extend(git_flag.flatten());
            }
            "push" => refspecs.push(rest.to_owned()),
            "" if refspecs.is_empty() => return Ok(Code::Success),
            "" => {
                let (deletions, updates): (Vec<_>, Vec<_>) = std::mem::take(&mut refspecs)
                    .into_iter()
                    .partition(|refspec: &String| refspec.starts_with(':'));
                let mut report = String::new();
                for branch in deletions.iter().map(|refspec| refspec.trim_start_matches(':')) {
                    report.push_str(&match remove_preview(console, project, branch).await {
                        Ok(()) => format!("ok {branch}\n"),
                        Err(reason) => format!("error {branch} {reason}\n"),
                    });
                }
                if !updates.is_empty() {
                    report.push_str(&push(&args, &options, &updates)?);
                }
                console.screen.write_stdout(format!("{report}\n").as_bytes())?;
            }
            other => {
                return Err(Failure::other(format!("git sent the unsupported command `{}`", escape(other))));
            }
        }
    }
}

/// Configures this repository as its own Git LFS server. Git LFS aborts a push if it has no server to upload
/// to, even though this helper sends the LFS files as part of the push.
fn configure_local_lfs(args: &GitRemoteArgs) {
    let run_git = |argv: &[&str]| git::run(Path::new("."), argv);
    let key = format!("remote.{}.lfsurl", args.name);
    let Some(git_dir) = run_git(&["rev-parse", "--path-format=absolute", "--git-common-dir"]) else { return };
    // An unnamed remote has no configuration to set.
    let is_named_remote = run_git(&["config", "--get", &format!("remote.{}.url", args.name)]).is_some();
    if is_named_remote
        && Path::new(git_dir.trim()).join("lfs").exists()
        && run_git(&["config", "--get", &key]).is_none()
    {
        // If this fails, Git LFS reports the error itself.
        let _ = run_git(&["config", "--local", &key, &format!("file://{}", git_dir.trim())]);
    }
}

/// Returns the project's branch previews, excluding those of pull requests.
async fn branch_previews(console: &Console, project: &str) -> Result<Vec<Preview>, Failure> {
    let request = ListPreviewsRequest { project: project.to_owned() };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.list_previews(request).await }
    };
    let previews = console.client()?.call(call).await?.previews;
    Ok(previews.into_iter().filter(|preview| preview.pull_request.is_none()).collect())
}

/// Removes the branch's preview, if any. Regular environments are never removed.
async fn remove_preview(console: &mut Console, project: &str, reference: &str) -> Result<(), Failure> {
    let branch = reference.strip_prefix("refs/heads/").unwrap_or_default();
    let previews = branch_previews(console, project).await?;
    let Some(preview) = previews.into_iter().find(|preview| preview.branch == branch) else { return Ok(()) };
    let request = RemovePreviewRequest { project: project.to_owned(), environment: preview.environment };
    let call = |mut api: Api| {
        let request = request.clone();
        async move { api.remove_preview(request).await }
    };
    console.client()?.call(call).await?;
    console.screen.note(&format!("Removed preview {}", escape(&request.environment)));
    Ok(())
}

/// Translates a remote helper option into a flag for the nested `git push`. Returns `Some(None)` if no flag
/// is needed, and `None` if the option is unsupported.
fn translate_option(line: &str) -> Option<Option<String>> {
    let (name, value) = line.split_once(' ').unwrap_or((line, ""));
    let is_on = value == "true";
    Some(match name {
        "push-option" => Some(format!("--push-option={}", unquote(value))),
        "dry-run" => is_on.then(|| "--dry-run".to_owned()),
        "atomic" => is_on.then(|| "--atomic".to_owned()),
        "force" | "verbosity" | "progress" => None,
        _ => return None,
    })
}

/// Removes the C-style quoting that git applies to some values.
fn unquote(value: &str) -> String {
    let quoted_text = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    quoted_text.map_or_else(|| value.to_owned(), |inner| inner.replace("\\\"", "\"").replace("\\\\", "\\"))
}

/// Pushes `refspecs` with a nested `git push`, and returns a status line for each ref.
fn push(args: &GitRemoteArgs, options: &[String], refspecs: &[String]) -> Result<String, Failure> {
    let scratch_dir = tempfile::Builder::new().prefix("temps-push-").tempdir()?;
    let stores = ObjectStores {
        repository: PathBuf::from("."),
        scratch_dir: scratch_dir.path().to_owned(),
        submodule_dirs: submodule_git_dirs(Path::new(".")),
    };
    let mut extra_refspecs = Vec::new();
    for refspec in refspecs {
        let (src, dst) = refspec.trim_start_matches('+').split_once(':').unwrap_or((refspec, ""));
        let Some(flattened_commit) = (!src.is_empty()).then(|| git::flatten(&stores, src)).flatten() else {
            continue;
        };
        if let Some(commit) = flattened_commit.commit {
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
    // because the server's hook reads only a limited number of push options.
    git.args(["-c", "protocol.ext.allow=always", "push", "--porcelain", "--no-verify"])
        .arg(format!("--push-option={IDEMPOTENCY_KEY_OPTION}{}", new_idempotency_key()))
        .args(options)
        .arg(&address)
        .args(refspecs)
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
            return Ok(status_lines(&String::from_utf8_lossy(&output.stdout), refspecs));
        }
    }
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
fn status_lines(porcelain: &str, refspecs: &[String]) -> String {
    let mut report = String::new();
    for refspec in refspecs {
        let dst = refspec.rsplit(':').next().unwrap_or_default();
        let mut lines = porcelain.lines().map(|line| line.split('\t').collect::<Vec<_>>());
        let entry = lines.find(|parts| parts.len() >= 3 && parts[1].rsplit(':').next() == Some(dst));
        match entry {
            Some(parts) if parts[0] != "!" => report.push_str(&format!("ok {dst}\n")),
            Some(parts) => {
                let reason =
                    parts[2].split_once('(').map_or(parts[2], |(_, reason)| reason.trim_end_matches(')'));
                report.push_str(&format!("error {dst} {reason}\n"));
            }
            None => report.push_str(&format!("error {dst} not pushed\n")),
        }
    }
    report
}

/// Relays data between git and the node until the push finishes.
async fn relay_push(
    console: &mut Console,
    start: StartCommand,
    input: Box<dyn BufRead + Send>,
) -> Result<Code, Failure> {
    let client = console.client()?;
    let rpc = |mut api: Api, input| async move { api.push(input).await };
    let (mut responses, input_tx) = open_stream(&client, start, rpc).await?;
    forward_input(input, input_tx);
    loop {
        match responses.message().await {
            Ok(Some(CommandOutput { exit_code: Some(0), .. })) => return Ok(Code::Success),
            Ok(Some(CommandOutput { exit_code: Some(_), .. })) => {
                return Err(Failure::other("git failed on the node; see the git output above"));
            }
            Ok(Some(output)) if output.stream == "err" => console.screen.write_stderr(&output.text),
            Ok(Some(output)) => console.screen.write_stdout(&output.text)?,
            Ok(None) => {
                return request_retry(console).unwrap_or_else(|| {
                    Err(Failure::other("the connection was lost; push again to see the deployment's status"))
                });
            }
            Err(status) => {
                let error = ClientError::from(status);
                let retry_result = matches!(error, ClientError::Unreachable { .. })
                    .then(|| request_retry(console))
                    .flatten();
                return retry_result.unwrap_or_else(|| Err(error.into()));
            }
        }
    }
}

/// Requests a retry by creating the marker file. Returns `None` if no attempts are left or the file cannot be
/// written.
fn request_retry(console: &mut Console) -> Option<Result<Code, Failure>> {
    std::fs::write(console.settings.env_vars.get(RETRY_MARKER_VAR)?, "").ok()?;
    console.screen.note("the connection to the node was lost during the push; retrying");
    Some(Ok(Code::Unreachable))
}

#[cfg(test)]
mod tests {
    use super::{forward_stderr, status_lines, translate_option};

    #[test]
    fn reports_status_of_each_ref() {
        let porcelain = "To ext::temps\n*\trefs/heads/main:refs/heads/main\t[new branch]\n!\trefs/heads/x:refs/heads/x\t[remote rejected] (pre-receive hook declined)\nDone\n";
        let refspecs = ["+refs/heads/main:refs/heads/main", "refs/heads/x:refs/heads/x", ":refs/heads/y"];
        let refspecs = refspecs.map(str::to_owned);
        assert_eq!(
            status_lines(porcelain, &refspecs),
            "ok refs/heads/main\nerror refs/heads/x pre-receive hook declined\nerror refs/heads/y not pushed\n"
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

    #[test]
    fn translates_push_options() {
        assert_eq!(translate_option("push-option detach"), Some(Some("--push-option=detach".to_owned())));
        assert_eq!(
            translate_option("push-option \"a \\\"b\\\"\""),
            Some(Some("--push-option=a \"b\"".to_owned()))
        );
        assert_eq!(translate_option("dry-run false"), Some(None));
        assert_eq!(translate_option("cloning true"), None);
    }
}
