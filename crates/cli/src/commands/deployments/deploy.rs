//! `temps deploy`: deploys a directory, an image, or the build of another environment.

mod dry_run;
mod plan;
mod services;
mod target;

use std::path::Path;

use temps_core::model::{Commit, PREVIEW_ENVIRONMENT};
use temps_deploy::job::{DeployJob, load_project_file};
use temps_deploy::review::AcceptBy;
use temps_deploy::{SubmitOptions, follow, previews, submit};
use temps_project::file::{self, ProjectFile};
use temps_project::push::PreviewPolicy;
use temps_project::{Directory, build_plan, git, names};
use temps_wire::client::new_idempotency_key;

use super::{AcceptArgs, NoRollbackArgs, WaitArgs};
use crate::commands::{Console, no_project_error};
use crate::exit::{Code, Failure};
use crate::output_file::directory_of;
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Targets};

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct DeployArgs {
    /// A project, a directory [default: .], or both; or the directories of several services, in their order. A name
    /// is taken for a directory if it contains `/` or `.`, or if the directory exists
    #[arg(value_name = "PROJECT|PATH")]
    arguments: Vec<String>,
    #[command(flatten)]
    target: Targets,
    /// Take the image, commit and temps.toml of this environment, deployment, release or commit, without a build
    #[arg(long, value_name = "ENVIRONMENT|ID", conflicts_with_all = ["image", "rebuild", "preview", "skip_rehearsal", "all_settings"])]
    from: Option<String>,
    /// Deploy a prebuilt image instead of the directory
    #[arg(long, value_name = "REF")]
    image: Option<String>,
    /// Build with current base images and no cache, even if the source is unchanged. With --image, pull the
    /// image again and fail if the pull fails
    #[arg(long)]
    rebuild: bool,
    #[command(flatten)]
    consent: ConfirmArgs,
    #[command(flatten)]
    waiting: WaitArgs,
    /// Cancel a deployment in progress instead of waiting for it
    #[arg(long)]
    supersede: bool,
    #[command(flatten)]
    no_rollback: NoRollbackArgs,
    #[command(flatten)]
    accept: AcceptArgs,
    /// Show what would change and how it would be deployed, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also print every setting, including the defaults
    #[arg(long, requires = "dry_run")]
    all_settings: bool,
    /// Run the release command without rehearsing it first, even if temps.toml asks for a rehearsal
    #[arg(long)]
    skip_rehearsal: bool,
    /// Deploy the current branch as a preview
    #[arg(long, conflicts_with = "environment")]
    preview: bool,
}

const HELP: &str = "Examples:
  temps deploy my-app -e production -y
  temps deploy my-app ./app
  temps deploy my-app --image registry.example.com/my-app:1.2
  temps deploy . --dry-run
  temps deploy --preview
  temps deploy apps/api apps/web -e staging
  temps deploy -p api,web --from staging

Several services are all built first, and then replaced in the order given; a failure cancels the
rest. A service is skipped if none of its `paths` in [push] of temps.toml has changed.

If the cluster runs containers, one of its nodes builds an image using the directory's
Dockerfile. Without one, a Dockerfile is generated for static sites and for Node, Python, PHP, Ruby,
Go, Rust and Java projects; --dry-run shows it. Without containers, or with builder = \"bundle\" in [build] of
temps.toml, the directory runs unchanged as local processes.

The build context is the directory containing temps.toml, unless `context` in [build] is set: with
context = \"../..\" in apps/web/temps.toml, `temps deploy apps/web` uploads the directory two levels up
and builds it with apps/web/Dockerfile.

The upload leaves out .git, what Git ignores, what .tempsignore matches and, for image builds, what
.dockerignore matches. A path that Git ignores is uploaded if the build names it: as `output` in
[build], in a COPY or ADD of the Dockerfile, as the deployed directory, or in a line such as `!/dist`
in .tempsignore, which has the syntax of .gitignore. A file of up to 16 KiB with a recovery key or a
Temps token is never uploaded. --dry-run lists what is left out.

Ctrl-C stops watching, not the deployment. Exit codes are the same as for `temps deployments watch`.";

pub(in crate::commands) async fn run(console: &mut Console, args: DeployArgs) -> Result<Code, Failure> {
    if let Some(inputs) = services::inputs(console, &args)? {
        return services::run(console, inputs, &args).await;
    }
    let is_directory = |text: &str| console.cwd.join(text).is_dir();
    let [first, second] = [0, 1].map(|index| args.arguments.get(index).map(String::as_str));
    let positionals = target::parse_positionals(
        first,
        second,
        args.target.project.first().map(String::as_str),
        is_directory,
    );
    let mut job = job_from_args(console, &args, positionals.map_err(Failure::usage)?)?;
    if args.dry_run {
        return dry_run::run(console, &mut job, &args).await;
    }
    let client = console.client()?;
    if let Some(rules) = &job.file.spec.preview {
        job.environment = previews::name_for_branch(&client, &job.project, &rules.branch).await?;
    }
    let key = new_idempotency_key();
    let options = submit_options(console, &args, &key);
    let response = submit(&mut console.screen, &client, &mut job, options).await?;
    follow(&mut console.screen, &client, &job, &response, args.waiting.into()).await
}

fn submit_options<'a>(console: &Console, args: &DeployArgs, idempotency_key: &'a str) -> SubmitOptions<'a> {
    SubmitOptions {
        confirm_mode: console.settings.confirm_mode(args.consent),
        accept_by: AcceptBy::Flag,
        supersede: args.supersede,
        no_rollback: args.no_rollback.no_rollback,
        idempotency_key,
        database_timeout: args.waiting.timeout,
    }
}

/// Returns the commit checked out in `directory`. CI systems check out a detached HEAD, so the branch name
/// falls back to their environment variables.
fn current_commit(console: &Console, directory: &Path) -> Option<Commit> {
    let mut commit = git::head_commit(directory)?;
    if commit.reference.is_empty() {
        let mut ci_variables = ["GITHUB_HEAD_REF", "GITHUB_REF_NAME", "CI_COMMIT_REF_NAME"].into_iter();
        // `GITHUB_HEAD_REF` is empty unless a pull request is being built.
        let branch =
            ci_variables.find_map(|name| console.settings.env_vars.get(name).filter(|name| !name.is_empty()));
        let branch = branch.unwrap_or_default();
        commit.reference = git::sanitize(&branch);
    }
    Some(commit)
}

/// Returns the preview policy for the current branch.
fn preview_policy(file: &ProjectFile) -> Result<PreviewPolicy, Failure> {
    let branch = file.spec.commit.as_ref().map(|commit| commit.reference.as_str()).unwrap_or_default();
    if branch.is_empty() {
        return Err(Failure::usage(
            "a preview needs a branch, but no branch is checked out in this directory",
        )
        .help("run this command in a git repository with a branch checked out"));
    }
    Ok(PreviewPolicy::new(file, branch, None))
}

fn job_from_args(
    console: &Console,
    args: &DeployArgs,
    positional_args: target::PositionalArgs,
) -> Result<DeployJob, Failure> {
    let environment = console.environment(&args.target.first())?;
    let path = file::config_path(&console.cwd.join(&positional_args.path));
    let directory = Directory::local(directory_of(&path));
    let (mut file, missing_file_path) =
        load_project_file(&directory, if args.preview { PREVIEW_ENVIRONMENT } else { &environment })?;
    let project_in_file = file.project.clone().map(|name| (name, path.clone()));
    let project = match (
        console.settings.project(positional_args.project.as_deref(), project_in_file),
        &missing_file_path,
    ) {
        (Some(project), _) => project.value,
        (None, Some(path)) => return Err(build_plan::missing_file_error(path).into()),
        (None, None) => return Err(no_project_error()),
    };
    names::check("project", &project).map_err(Failure::usage)?;
    if missing_file_path.is_some() && !directory.is_dir() {
        let path = escape(&directory.path().display().to_string());
        return Err(Failure::usage(format!("there is no directory `{path}`")));
    }
    let commit = current_commit(console, directory.path());
    let origin =
        commit.as_ref().map(|commit| git::origin(directory.path(), &commit.hash)).unwrap_or_default();
    let mut accepted = args.accept.accept.clone();
    // Only its name can show that an image was built from the commit that is checked out.
    file.spec.commit =
        commit.filter(|commit| args.image.as_ref().is_none_or(|image| image.contains(commit.short_hash())));
    let clean_commit = file.spec.commit.iter().filter(|commit| !commit.dirty);
    accepted.extend(clean_commit.flat_map(|commit| git::accepted_harms(directory.path(), &commit.hash)));
    let preview = args.preview.then(|| preview_policy(&file)).transpose()?;
    if let Some(command) = &mut file.spec.release {
        command.rehearse &= !args.skip_rehearsal;
    }
    let mut job = DeployJob::new(directory, project, environment, (file, missing_file_path), origin);
    job.accepted = accepted;
    job.image.clone_from(&args.image);
    job.rebuild = args.rebuild;
    job.resolve(preview)
}
