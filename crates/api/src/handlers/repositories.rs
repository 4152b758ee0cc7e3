//! Handlers that connect, sync and disconnect repositories, and list the outcome of each commit.

use temps_core::command::{Command, NewRepository, RepositoryCommand};
use temps_core::model::{ChannelSecret, CommitOutcome, Forge, Repository as RepositoryState, Role};
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_wire::proto::{
    ConnectRepositoryRequest, ConnectRepositoryResponse, DisconnectRepositoryRequest, FollowedCommit,
    ListRepositoriesRequest, ListRepositoriesResponse, Repository, RepositoryChanged, SyncRepositoryRequest,
};
use tonic::Status;
use url::Url;

use super::pushes::is_inside_repository;
use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::http::hooks;
use crate::limits;
use crate::result::ApiResult;

/// Maximum size of a token or URL.
const MAX_TEXT_BYTES: usize = 1_024;
const MAX_PEM_BYTES: usize = 64 << 10;

pub(crate) async fn connect(
    context: &ApiContext,
    caller: Caller,
    request: ConnectRepositoryRequest,
) -> ApiResult<ConnectRepositoryResponse> {
    let ConnectRepositoryRequest { project, url, forge, directory, token, user, root, allow_private } =
        request;
    limits::check_text_length("the project name", &project)?;
    limits::check_text_length("the directory", &directory)?;
    limits::check_max_len("the address", &url, MAX_TEXT_BYTES)?;
    limits::check_max_len("the token", &token, MAX_TEXT_BYTES)?;
    limits::check_text_length("the user", &user)?;
    limits::check_max_len("the root certificate", &root, MAX_PEM_BYTES)?;
    if allow_private {
        // Only admins may use this option, because it lets the caller send requests to any machine in the
        // nodes' private network.
        context.authorize(
            &caller,
            Role::Admin,
            Scope::Cluster,
            "connecting a repository in a private network",
        )?;
    }
    let (url, host) = parse_url(&url)?;
    let forge = match forge.as_str() {
        "" => Forge::from_host(&host).ok_or_else(|| {
            Status::invalid_argument(format!(
                "cannot detect the forge type of {host}; specify `github`, `gitlab`, `forgejo`, `bitbucket` or `git` (`git` supports branches but not pull requests)"
            ))
        })?,
        name => Forge::from_name(name).ok_or_else(|| {
            let supported_forges = Forge::ALL.map(Forge::as_str).join(", ");
            Status::invalid_argument(format!("unknown forge {name:?}; supported forges: {supported_forges}"))
        })?,
    };
    if forge != Forge::Git && token.is_empty() {
        return Err(Status::invalid_argument(format!(
            "{} requires an access token for pull requests; provide a token with read access to the repository and write access to commit statuses and comments",
            forge.as_str()
        )));
    }
    let directory = directory.trim_matches('/').to_owned();
    if !is_inside_repository(&directory) {
        return Err(Status::invalid_argument(format!(
            "{directory:?} is not a valid directory within a repository"
        )));
    }
    let signing_key = hooks::derive_secret(&context.identity, &project, &url);
    let secret = ChannelSecret {
        url: Some(user).filter(|user| !user.is_empty()),
        signing_key: Some(signing_key.clone()),
        password: Some(token).filter(|token| !token.is_empty()),
    };
    let secret = serde_json::to_string(&secret).map_err(|error| Status::internal(error.to_string()))?;
    let secret = Seal::from_identity(&context.identity).seal(CHANNEL_PURPOSE, &secret);
    let repository = NewRepository {
        project: project.clone(),
        forge,
        url,
        directory,
        secret: secret.map_err(|error| Status::internal(error.to_string()))?,
        root_cert: Some(root).filter(|root| !root.is_empty()),
        allow_private,
    };
    context.propose(&caller, Command::Repositories(RepositoryCommand::Connect(repository))).await?;
    Ok(ConnectRepositoryResponse {
        forge: forge.as_str().to_owned(),
        webhook_path: hooks::webhook_path(&project),
        webhook_secret: signing_key,
    })
}

/// Returns the clone URL and the host of a repository. Also accepts the SSH form
/// `git@github.com:ann/shop.git`.
fn parse_url(input: &str) -> ApiResult<(String, String)> {
    let input = input.trim().trim_end_matches('/');
    let invalid_url_error = || {
        Status::invalid_argument(format!(
            "{input:?} is not a repository URL; use the form https://github.com/ann/shop"
        ))
    };
    let full_url = match input.strip_prefix("git@").and_then(|rest| rest.split_once(':')) {
        Some((host, path)) => format!("https://{host}/{path}"),
        None if !input.contains("://") => format!("https://{input}"),
        None => input.to_owned(),
    };
    let url = Url::parse(&full_url).map_err(|_| invalid_url_error())?;
    if !matches!(url.scheme(), "https" | "http") || url.path().trim_matches('/').is_empty() {
        return Err(invalid_url_error());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(Status::invalid_argument(
            "the URL must not contain credentials; pass the token separately",
        ));
    }
    let host = url.host_str().ok_or_else(invalid_url_error)?.to_owned();
    Ok((url.as_str().trim_end_matches('/').to_owned(), host))
}

pub(crate) async fn list(
    context: &ApiContext,
    caller: Caller,
    _: ListRepositoriesRequest,
) -> ApiResult<ListRepositoriesResponse> {
    let state = context.read_best_effort().await.state;
    let repositories =
        state.repositories.iter().filter_map(|(id, repository)| Some((state.projects.get(id)?, repository)));
    let visible_repos = repositories.filter(|(project, _)| caller.can_view(&project.name));
    Ok(ListRepositoriesResponse {
        repositories: visible_repos
            .map(|(project, repository)| to_proto(&project.name, repository))
            .collect(),
    })
}

fn to_proto(project: &str, repository: &RepositoryState) -> Repository {
    let mut commits: Vec<_> = repository
        .processed_commits
        .iter()
        .filter(|(_, processed_commit)| processed_commit.outcome != CommitOutcome::Preexisting)
        .collect();
    commits.sort_by_key(|(_, processed_commit)| std::cmp::Reverse(processed_commit.wall_time));
    let commits = commits.into_iter().map(|(reference, processed_commit)| FollowedCommit {
        of: describe_ref(reference),
        commit: processed_commit.commit.clone(),
        seen_ms: processed_commit.wall_time,
        deployment: match &processed_commit.outcome {
            CommitOutcome::Deployed { deployment } => deployment.map(|id| id.0),
            CommitOutcome::Preexisting | CommitOutcome::NotDeployed { .. } => None,
        },
        not_deployed: match &processed_commit.outcome {
            CommitOutcome::NotDeployed { reason } => reason.clone(),
            CommitOutcome::Preexisting | CommitOutcome::Deployed { .. } => String::new(),
        },
    });
    Repository {
        project: project.to_owned(),
        url: repository.url.clone(),
        forge: repository.forge.as_str().to_owned(),
        directory: repository.directory.clone(),
        by: repository.connected_by.clone(),
        listed: repository.refs_listed,
        failure: repository.failure.clone().unwrap_or_default(),
        commits: commits.collect(),
        open_pull_requests: repository.pull_requests.len() as u64,
    }
}

/// Describes a git ref: `refs/heads/main` becomes `branch main`.
fn describe_ref(reference: &str) -> String {
    let ref_kinds = [("refs/heads/", "branch"), ("refs/tags/", "tag"), ("refs/pull/", "pull request")];
    let description = ref_kinds
        .iter()
        .find_map(|(prefix, kind)| Some(format!("{kind} {}", reference.strip_prefix(prefix)?)));
    description.unwrap_or_else(|| reference.to_owned())
}

pub(crate) async fn sync(
    context: &ApiContext,
    caller: Caller,
    request: SyncRepositoryRequest,
) -> ApiResult<RepositoryChanged> {
    limits::check_text_length("the project name", &request.project)?;
    propose(context, &caller, RepositoryCommand::Poll { project: request.project }).await
}

pub(crate) async fn disconnect(
    context: &ApiContext,
    caller: Caller,
    request: DisconnectRepositoryRequest,
) -> ApiResult<RepositoryChanged> {
    limits::check_text_length("the project name", &request.project)?;
    propose(context, &caller, RepositoryCommand::Disconnect { project: request.project }).await
}

async fn propose(
    context: &ApiContext,
    caller: &Caller,
    command: RepositoryCommand,
) -> ApiResult<RepositoryChanged> {
    Ok(RepositoryChanged { no_change: context.propose_change(caller, Command::Repositories(command)).await? })
}

#[cfg(test)]
mod tests {
    use super::{describe_ref, parse_url};

    #[test]
    fn parses_common_repository_url_forms() {
        for input in ["https://github.com/ann/shop", "github.com/ann/shop/", "git@github.com:ann/shop"] {
            let parsed_url = parse_url(input).unwrap();
            assert_eq!(
                parsed_url,
                ("https://github.com/ann/shop".to_owned(), "github.com".to_owned()),
                "{input}"
            );
        }
        for invalid_url in
            ["shop", "https://github.com", "ssh://git@host/x", "https://ann:secret@github.com/ann/shop"]
        {
            assert!(parse_url(invalid_url).is_err(), "{invalid_url}");
        }
        assert_eq!(describe_ref("refs/heads/feature/x"), "branch feature/x");
        assert_eq!(describe_ref("refs/pull/42"), "pull request 42");
    }
}
