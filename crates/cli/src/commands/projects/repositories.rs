//! `temps repositories`: connects git repositories, so that their branches and pull requests are deployed.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use temps_core::model::{Repository as RepositoryState, short_hash};
use temps_core::text::frozen::warned_environment;
use temps_wire::client::Api;
use temps_wire::proto::{
    ConnectRepositoryRequest, DisconnectRepositoryRequest, ListRepositoriesRequest, Repository,
    SyncRepositoryRequest,
};
use tokio::time::{Instant, sleep};

use super::secrets::read_secret;
use crate::commands::Console;
use crate::commands::routing::domains;
use crate::exit::{Code, Failure};
use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::settings::{ConfirmArgs, ProjectArg};
use crate::timeline;

/// How long `connect` waits for the cluster's first poll of the repository.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_LISTED_COMMITS: usize = 5;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum RepositoriesCommand {
    /// Connect a repository and deploy every push to it
    #[command(
        after_help = "The cluster polls the repository every minute. Branches are deployed to the environments under [push] in \
        temps.toml; pull requests get previews. The token needs permission to read the repository and to write commit statuses and \
        comments.\n\nFor a project that has a repository, only the given settings are changed.\n\nExamples:\n  temps repositories connect github.com/ann/shop -p shop --token-file token.txt\n  \
        temps repositories connect github.com/ann/shop -p shop --app-id 123456 --app-key-file app.pem\n  \
        temps repositories connect https://git.example.com/ann/shop --forge forgejo --token-file token.txt"
    )]
    Connect(Box<ConnectArgs>),
    /// List connected repositories, their problems, and the status of their recent commits
    #[command(visible_alias = "ls")]
    List,
    /// Check a repository for new commits now
    Sync {
        #[command(flatten)]
        project: ProjectArg,
    },
    /// Stop deploying from a repository; running instances are not affected
    #[command(visible_aliases = ["remove", "disconnect"])]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        #[command(flatten)]
        project: ProjectArg,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub struct ConnectArgs {
    /// Repository URL, such as https://github.com/ann/shop; defaults to the connected one
    url: Option<String>,
    /// The type of git server: github, gitlab, forgejo, gitea, bitbucket, or git (branches only). Detected
    /// automatically for well-known hosts
    #[arg(long, value_name = "NAME")]
    forge: Option<String>,
    /// File containing an access token; - for stdin
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// User name to send with the token, if the server requires a specific one; for a Bitbucket API token,
    /// the account's email address
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// App ID or client ID of a GitHub App to use instead of a token
    #[arg(long, value_name = "ID", requires = "app_key_file", conflicts_with_all = ["token_file", "user"])]
    app_id: Option<String>,
    /// File containing the GitHub App's private key; - for stdin
    #[arg(long, value_name = "FILE", requires = "app_id")]
    app_key_file: Option<PathBuf>,
    /// Base URL of the forge's API, if it is not at the usual place, such as https://example.com/gitlab/api/v4
    #[arg(long, value_name = "URL")]
    api: Option<String>,
    /// Directory containing temps.toml, if it is not the repository root
    #[arg(long, value_name = "PATH")]
    directory: Option<String>,
    /// File containing the server's root certificate, if it uses a private CA
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// Allow a server on a private network, even without TLS
    #[arg(long)]
    allow_private: bool,
    /// Clear a setting of the connected repository; can be repeated
    #[arg(long, value_name = "SETTING", value_parser = ["directory", "token", "user", "root", "allow-private", "api"])]
    unset: Vec<String>,
    #[command(flatten)]
    project: ProjectArg,
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    subcommand: RepositoriesCommand,
) -> Result<Code, Failure> {
    match subcommand {
        RepositoriesCommand::Connect(args) => {
            let request = connect_request(console, *args)?;
            connect(console, request).await
        }
        RepositoriesCommand::List => list(console).await,
        RepositoriesCommand::Sync { project } => {
            let request = SyncRepositoryRequest { project: console.project(&project.into())? };
            console.client()?.send(&request, Api::sync_repository).await?;
            let text =
                format!("The cluster is checking the repository of {} for new commits.", request.project);
            console.print_result(&json!({ "project": request.project }), &text)
        }
        RepositoriesCommand::Rm { project } => {
            let request = DisconnectRepositoryRequest { project: console.project(&project.into())? };
            console.client()?.send(&request, Api::disconnect_repository).await?;
            let text = format!(
                "Pushes to the repository are no longer deployed to {}. Running instances are not affected.",
                request.project
            );
            console.print_result(&json!({ "project": request.project }), &text)
        }
    }
}

async fn fetch_repositories(console: &Console) -> Result<Vec<Repository>, Failure> {
    Ok(console.client()?.send(&ListRepositoriesRequest {}, Api::list_repositories).await?.repositories)
}

async fn find_repository(console: &Console, project: &str) -> Result<Option<Repository>, Failure> {
    Ok(fetch_repositories(console).await?.into_iter().find(|repository| repository.project == project))
}

fn connect_request(console: &mut Console, args: ConnectArgs) -> Result<ConnectRepositoryRequest, Failure> {
    let mut read = |file: Option<PathBuf>| match file {
        Some(file) => read_secret(console, Some(&file)).map(|text| text.trim().to_owned()),
        None => Ok(String::new()),
    };
    let (token, app_key) = (read(args.token_file)?, read(args.app_key_file)?);
    let root = args.root.map(|root| domains::read_pem(console, &root)).transpose()?;
    Ok(ConnectRepositoryRequest {
        project: console.project(&args.project.into())?,
        url: args.url.unwrap_or_default(),
        forge: args.forge.unwrap_or_default(),
        directory: args.directory.unwrap_or_default(),
        token,
        user: args.user.unwrap_or_default(),
        root: root.unwrap_or_default(),
        allow_private: args.allow_private,
        api: args.api.unwrap_or_default(),
        app_id: args.app_id.unwrap_or_default(),
        app_key,
        unset: args.unset.iter().map(|name| name.replace('-', "_")).collect(),
    })
}

/// Whether the cluster has polled the repository since it was connected.
fn is_checked(repository: &Repository) -> bool {
    repository.listed || !repository.failure.is_empty()
}

async fn connect(console: &mut Console, request: ConnectRepositoryRequest) -> Result<Code, Failure> {
    let previous = find_repository(console, &request.project).await?;
    if previous.is_none() && request.url.is_empty() {
        return Err(Failure::usage(format!("{} has no repository yet; give its URL", request.project)));
    }
    let response =
        console.send_to_declared((&request.project, ""), &request, Api::connect_repository).await?;
    // Wait for the first poll, so that a wrong token or URL is reported immediately.
    let deadline = Instant::now() + FIRST_POLL_TIMEOUT;
    let repository = loop {
        let repository = find_repository(console, &request.project).await?;
        if repository.as_ref().is_none_or(is_checked) || Instant::now() > deadline {
            break repository.unwrap_or_default();
        }
        sleep(Duration::from_millis(300)).await;
    };
    if let Some(previous) = previous {
        if (&previous.forge, &previous.directory) != (&repository.forge, &repository.directory) {
            console.screen.warn(
                "the forge type or the directory has changed, so approvals are reset and the default branch is deployed again",
            );
        }
        if previous.failure.is_empty() && !repository.failure.is_empty() {
            console.screen.warn(&format!(
                "this has replaced the connection to {}; nothing is deployed until the repository can be read",
                escape(&previous.url)
            ));
        }
    }
    if !repository.failure.is_empty() {
        return Err(Failure::other(format!("cannot read the repository: {}", escape(&repository.failure)))
            .help("fix the URL or token and connect the repository again; until then the cluster retries every minute"));
    }
    if let Some(problem) =
        repository.problems.iter().find(|problem| problem.subject == RepositoryState::PULL_REQUEST_PROBLEM)
    {
        return Err(Failure::other(format!("cannot list pull requests: {}", escape(&problem.reason))).help(
            "branches are deployed, but previews need the forge's API; check the token's permissions, --forge and --api, and connect the repository again",
        ));
    }
    if !is_checked(&repository) {
        console.screen.warn(
            "the repository is not checked yet; `temps repositories list` will show whether it can be read",
        );
    }
    let webhook_url = match response.webhook_url.as_str() {
        "" => format!("https://NODE:PORT{}", response.webhook_path),
        url => url.to_owned(),
    };
    if console.screen.is_json() {
        console.screen.print_json(&json!({
            "project": request.project,
            "url": repository.url,
            "forge": response.forge,
            "directory": text_or_null(&repository.directory),
            "api": text_or_null(&repository.api),
            "app_id": text_or_null(&repository.app_id),
            "allow_private": repository.allow_private,
            "has_root": repository.has_root,
            "checked": is_checked(&repository),
            "webhook_url": webhook_url,
            "webhook_path": response.webhook_path,
            "webhook_secret": response.webhook_secret,
        }))?;
        return Ok(Code::Success);
    }
    console.screen.print(&format!("Connected {} to {}.", request.project, escape(&repository.url)))?;
    console.screen.note(&escape(&describe_settings(&repository)));
    console.screen.note(&format!(
        "The cluster polls for new commits every minute. To deploy immediately, add this webhook to the repository, with push events and pull request events enabled:\n  \
         URL     {}\n  Secret  {}",
        escape(&webhook_url),
        escape(&response.webhook_secret)
    ));
    Ok(Code::Success)
}

fn describe_settings(repository: &Repository) -> String {
    let Repository { forge, directory, api, app_id, has_root, allow_private, .. } = repository;
    let settings = [
        (true, format!("forge {forge}")),
        (!directory.is_empty(), format!("directory {directory}")),
        (!api.is_empty(), format!("API {api}")),
        (!app_id.is_empty(), format!("GitHub App {app_id}")),
        (*has_root, "your root certificate".to_owned()),
        (*allow_private, "private network allowed".to_owned()),
    ];
    let settings: Vec<_> = settings.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)).collect();
    format!("Settings: {}.", settings.join(", "))
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let repositories = fetch_repositories(console).await?;
    if console.screen.is_json() {
        let items: Vec<_> = repositories
            .iter()
            .map(|r| {
                let commits = r.commits.iter().map(|c| {
                    json!({
                        "of": c.of,
                        "commit": c.commit,
                        "seen_at": time(Some(c.seen_ms)),
                        "deployment": c.deployment,
                        "not_deployed": text_or_null(&c.not_deployed),
                    })
                });
                let problems = r.problems.iter().map(|p| json!({ "subject": p.subject, "reason": p.reason }));
                json!({
                    "project": r.project,
                    "url": r.url,
                    "forge": r.forge,
                    "directory": text_or_null(&r.directory),
                    "by": r.by,
                    "api": text_or_null(&r.api),
                    "app_id": text_or_null(&r.app_id),
                    "checked": is_checked(r),
                    "failure": text_or_null(&r.failure),
                    "problems": problems.collect::<Vec<_>>(),
                    "open_pull_requests": r.open_pull_requests,
                    "commits": commits.collect::<Vec<_>>(),
                })
            })
            .collect();
        console.screen.print_json(&json!({ "repositories": items }))?;
        return Ok(Code::Success);
    }
    if repositories.is_empty() {
        console.screen.print("No repositories are connected.")?;
        return Ok(Code::Success);
    }
    let mut table = Table::new(["PROJECT", "REPOSITORY", "FORGE", "STATE"]);
    for r in &repositories {
        let state = match r.failure.as_str() {
            "" if !r.listed => "not checked yet".to_owned(),
            "" if r.problems.iter().all(|p| warned_environment(&p.subject).is_some()) => {
                "connected".to_owned()
            }
            "" => "connected, with problems".to_owned(),
            reason => format!("unreadable: {}", escape(reason)),
        };
        table.add_row([escape(&r.project), escape(&r.url), r.forge.clone(), state]);
    }
    console.screen.print(&table.render())?;
    for (r, p) in repositories.iter().flat_map(|r| r.problems.iter().map(move |p| (r, p))) {
        console.screen.print(&format!(
            "Problem: {} {}: {}",
            escape(&r.project),
            escape(&p.subject),
            escape(&p.reason)
        ))?;
    }
    for (r, c) in
        repositories.iter().flat_map(|r| r.commits.iter().take(MAX_LISTED_COMMITS).map(move |c| (r, c)))
    {
        let outcome = match (c.deployment, c.not_deployed.as_str()) {
            (Some(number), _) => format!("deployment #{number}"),
            (None, "") => "deployed".to_owned(),
            (None, reason) => format!("not deployed: {}", escape(reason)),
        };
        let seen_at = timeline::format_date(c.seen_ms, &console.screen.options.zone);
        let hash = short_hash(&c.commit);
        console.screen.print(&format!(
            "{seen_at}  {} {} {}: {outcome}",
            escape(&r.project),
            escape(&c.of),
            escape(hash)
        ))?;
    }
    Ok(Code::Success)
}
