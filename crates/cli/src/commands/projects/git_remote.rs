//! The git remote helper for `temps://` URLs, which git runs for `git push temps main`.
//!
//! The helper lists the remote's refs, and git decides which of them to push. The helper then runs a nested
//! `git push`, which runs this program again as the transport to a node.

mod nested;
mod options;
mod refs;

use std::io::BufRead;
use std::path::Path;

use temps_project::git;
use temps_wire::client::{Api, ClientError};
use temps_wire::proto::{CommandOutput, StartCommand};

use crate::commands::Console;
use crate::commands::deployments::exec::{forward_input, open_stream};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use options::Options;
use refs::RemoteRefs;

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

impl GitRemoteArgs {
    /// Returns the context that the URL names, as in `temps://CONTEXT@PROJECT`.
    pub(in crate::commands) fn context(&self) -> Option<String> {
        self.address().split_once('@').map(|(context, _)| context.to_owned())
    }

    fn address(&self) -> &str {
        self.url.strip_prefix("temps://").unwrap_or(&self.url).trim_matches('/')
    }
}

pub(in crate::commands) async fn run(console: &mut Console, args: GitRemoteArgs) -> Result<Code, Failure> {
    let path = args.address().split_once('@').map_or(args.address(), |(_, path)| path);
    let (project, directory) = path.split_once('/').unwrap_or((path, ""));
    if project.is_empty() {
        return Err(Failure::usage(format!("the remote URL {} has no project name", escape(&args.url)))
            .help("use a URL such as temps://my-app"));
    }
    let mut input = console.screen.take_input();
    let start = StartCommand {
        project: project.to_owned(),
        words: vec![directory.to_owned()],
        ..StartCommand::default()
    };
    if args.service.is_some() {
        return relay_push(console, start, input).await;
    }
    let (mut options, mut remote_refs, mut refspecs) =
        (Options::default(), RemoteRefs::default(), Vec::new());
    loop {
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 {
            return Ok(Code::Success);
        }
        let line = line.trim_end_matches(['\r', '\n']);
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "capabilities" => console.screen.write_stdout(b"option\npush\nfetch\nobject-format\n\n")?,
            "list" => {
                let listing = refs::request_listing(console, start.clone()).await?;
                remote_refs = if rest == "for-push" {
                    configure_local_lfs(&args);
                    RemoteRefs::for_push(listing)
                } else {
                    RemoteRefs::for_fetch(listing)
                };
                console.screen.write_stdout(remote_refs.render(options.wants_object_format).as_bytes())?;
            }
            // Git sends `fetch` only if it lacks a listed commit.
            "fetch" | "import" | "connect" => return Err(fetch_error()),
            "option" => {
                console.screen.write_stdout(if options.set(rest) { b"ok\n" } else { b"unsupported\n" })?
            }
            "push" => refspecs.push(rest.to_owned()),
            "" if refspecs.is_empty() => {
                if let Some(name) = remote_refs.hidden_at_head() {
                    console.screen.note(&format!(
                        "To deploy the commit of {} again, push it without --force-with-lease.",
                        escape(name)
                    ));
                }
                return Ok(Code::Success);
            }
            "" => {
                let refspecs = std::mem::take(&mut refspecs);
                let report = push(console, &args, &options, &remote_refs, &refspecs)?;
                console.screen.write_stdout(format!("{report}\n").as_bytes())?;
                // The list is outdated. Git asks for it again before another push.
                remote_refs = RemoteRefs::default();
            }
            other => {
                return Err(Failure::other(format!("git sent the unsupported command `{}`", escape(other))));
            }
        }
    }
}

fn fetch_error() -> Failure {
    Failure::usage("Temps only accepts pushes; fetch from the upstream repository instead")
        .help("to leave this remote out of `git fetch --all`, run `git config remote.NAME.skipFetchAll true`")
}

/// Handles a batch of `push` commands, and returns a status line for each ref.
fn push(
    console: &mut Console,
    args: &GitRemoteArgs,
    options: &Options,
    remote_refs: &RemoteRefs,
    refspecs: &[String],
) -> Result<String, Failure> {
    let (mut report, mut allowed) = (String::new(), Vec::new());
    for refspec in refspecs {
        let (source, name) = refspec.rsplit_once(':').unwrap_or(("", refspec));
        let is_forced = source.is_empty() || source.starts_with('+') || options.leased_refs.contains(name);
        if is_forced || remote_refs.is_fast_forward(source, name) {
            allowed.push((refspec, source, name));
        } else if remote_refs.has_commit(name) {
            report.push_str(&format!("error {name} non-fast forward\n"));
        } else {
            console.screen.note(&format!(
                "The remote's {} has commits that this push would drop. Pull them from your upstream repository, or replace them with --force.",
                escape(name)
            ));
            report.push_str(&format!("error {name} fetch first\n"));
        }
    }
    let is_aborted = options.is_atomic && !report.is_empty();
    let mut forwarded = Vec::new();
    for (refspec, source, name) in allowed {
        if is_aborted {
            report.push_str(&format!("error {name} atomic push failed\n"));
        } else {
            if let Some(other) = remote_refs.conflict(name)
                && !source.is_empty()
                && !refspecs.contains(&format!(":{other}"))
            {
                let (name, other, remote) = (escape(name), escape(other), escape(&args.name));
                console.screen.warn(&format!(
                    "`git fetch` cannot store both {name} and {other}; if the latter is obsolete, run `git push {remote} :{other}`"
                ));
            }
            forwarded.push(refspec.clone());
        }
    }
    if !forwarded.is_empty() {
        let mut flags = options.flags();
        flags.push(format!("--push-option={}", git::LISTED_OPTION));
        report.push_str(&nested::push(args, &flags, &forwarded, remote_refs)?);
    }
    Ok(report)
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
            Ok(None) if request_retry(console) => return Ok(Code::Unreachable),
            Ok(None) => {
                return Err(Failure::other(
                    "the connection was lost; push again to see the deployment's status",
                ));
            }
            Err(status) => match ClientError::from(status) {
                ClientError::Unreachable { .. } if request_retry(console) => return Ok(Code::Unreachable),
                error => return Err(error.into()),
            },
        }
    }
}

/// Requests a retry by creating the marker file. Returns `false` if no attempts are left or the file cannot be
/// written.
fn request_retry(console: &mut Console) -> bool {
    let marker = console.settings.env_vars.get(RETRY_MARKER_VAR);
    if marker.is_none_or(|path| std::fs::write(path, "").is_err()) {
        return false;
    }
    console.screen.note("the connection to the node was lost during the push; retrying");
    true
}
