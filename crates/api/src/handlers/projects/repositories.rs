//! Handlers that connect, sync and disconnect repositories, and list the outcome of each commit.

use temps_core::command::{Command, NewRepository, RepositoryCommand};
use temps_core::model::{
    ClusterState, CommitOutcome, EnvironmentStatus, Forge, Repository as RepositoryState, RepositorySecret,
    Role,
};
use temps_core::pushed_refs::PULL_PREFIX;
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_wire::proto::{
    ConnectRepositoryRequest, ConnectRepositoryResponse, DisconnectRepositoryRequest, FollowedCommit,
    ListRepositoriesRequest, ListRepositoriesResponse, Repository, RepositoryChanged, RepositoryProblem,
    SyncRepositoryRequest,
};
use tonic::Status;
use url::Url;

use super::pushes::is_inside_repository;
use crate::auth::caller::{Caller, Principal};
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::http::hooks;
use crate::limits;
use crate::result::ApiResult;

/// Maximum size of a token or URL.
const MAX_TEXT_BYTES: usize = 1_024;
const MAX_PEM_BYTES: usize = 64 << 10;
const MAX_APP_KEY_BYTES: usize = 8 << 10;

pub(crate) async fn connect(
    context: &ApiContext,
    caller: Caller,
    request: ConnectRepositoryRequest,
) -> ApiResult<ConnectRepositoryResponse> {
    let ConnectRepositoryRequest {
        project,
        url,
        forge,
        directory,
        token,
        user,
        root,
        allow_private,
        api,
        app_id,
        app_key,
    } = request;
    limits::check_text_length("the project name", &project)?;
    limits::check_text_length("the directory", &directory)?;
    limits::check_max_len("the address", &url, MAX_TEXT_BYTES)?;
    limits::check_max_len("the token", &token, MAX_TEXT_BYTES)?;
    limits::check_text_length("the user", &user)?;
    limits::check_max_len("the root certificate", &root, MAX_PEM_BYTES)?;
    limits::check_max_len("the API address", &api, MAX_TEXT_BYTES)?;
    limits::check_text_length("the app ID", &app_id)?;
    limits::check_max_len("the app's private key", &app_key, MAX_APP_KEY_BYTES)?;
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
                "cannot detect the forge type of {host}; set --forge to `github`, `gitlab`, `forgejo`, `gitea`, `bitbucket` or `git` (`git` supports branches but not pull requests)"
            ))
        })?,
        name => Forge::from_name(name).ok_or_else(|| {
            let supported_forges = Forge::ALL.map(Forge::as_str).join(", ");
            Status::invalid_argument(format!("unknown forge {name:?}; supported forges: {supported_forges}"))
        })?,
    };
    let api_url = non_empty(api).map(|api| parse_api_url(forge, &api)).transpose()?;
    if !app_id.is_empty() || !app_key.is_empty() {
        check_app(forge, &app_id, &app_key)?;
        if !token.is_empty() || !user.is_empty() {
            return Err(Status::invalid_argument("a GitHub App needs no token and no user name; omit them"));
        }
    } else if forge != Forge::Git && token.is_empty() {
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
    // The forge's webhook must survive a change of the URL. Its key can only trigger polls.
    let signing_key = hooks::signing_secret(context, &context.ledger.state(), &project)
        .unwrap_or_else(|| hooks::derive_secret(&context.identity, &project, &url));
    let secret = RepositorySecret {
        user: non_empty(user),
        webhook_key: Some(signing_key.clone()),
        token: non_empty(token),
        app_key: non_empty(app_key),
    };
    let secret = serde_json::to_string(&secret).map_err(|error| Status::internal(error.to_string()))?;
    let secret = Seal::from_identity(&context.identity).seal(CHANNEL_PURPOSE, &secret);
    let repository = NewRepository {
        project: project.clone(),
        forge,
        url,
        directory,
        secret: secret.map_err(|error| Status::internal(error.to_string()))?,
        api_url,
        app_id: non_empty(app_id),
        root_cert: non_empty(root),
        allow_private,
        basis: None,
    };
    context.propose(&caller, Command::Repositories(RepositoryCommand::Connect(repository))).await?;
    Ok(ConnectRepositoryResponse {
        forge: forge.as_str().to_owned(),
        webhook_path: hooks::webhook_path(&project),
        webhook_secret: signing_key,
        webhook_url: hooks::webhook_url(&context.ledger.state(), context.ledger.node(), &project),
    })
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn check_app(forge: Forge, id: &str, key: &str) -> ApiResult<()> {
    let problem = if forge != Forge::Github {
        "only GitHub can be connected as an app; provide an access token instead"
    } else if id.is_empty() || !id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.') {
        "the app ID is missing or invalid; copy the App ID or the Client ID from the app's settings on GitHub"
    } else if !key.contains("PRIVATE KEY-----") {
        "the app's private key is missing or not in PEM format; use the .pem file that GitHub generates in the app's settings"
    } else {
        return Ok(());
    };
    Err(Status::invalid_argument(problem))
}

fn parse_api_url(forge: Forge, input: &str) -> ApiResult<String> {
    if forge == Forge::Git {
        return Err(Status::invalid_argument("a plain git server has no API; specify the forge type"));
    }
    let is_base_url = |url: &Url| {
        matches!(url.scheme(), "https" | "http")
            && url.username().is_empty()
            && [url.password(), url.query(), url.fragment()] == [None; 3]
    };
    let url = Url::parse(input.trim()).ok().filter(is_base_url).ok_or_else(|| {
        Status::invalid_argument(
            "the API address is invalid; use the form https://example.com/gitlab/api/v4, without credentials",
        )
    })?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Refuses a connected repository's deployment to a stopped environment, because only a person may start it.
pub(in crate::handlers) fn check_not_stopped(
    context: &ApiContext,
    caller: &Caller,
    project: &str,
    environment: &str,
) -> ApiResult<()> {
    let status = context.ledger.state().environment(project, environment).map(|e| e.status);
    if matches!(caller.principal, Principal::Repository(_)) && status == Some(EnvironmentStatus::Stopped) {
        return Err(Status::failed_precondition(format!(
            "{project} ({environment}) is stopped; run `temps start -p {project} -e {environment}` and push a new commit, or deploy with `temps deploy`"
        )));
    }
    Ok(())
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
            .map(|(project, repository)| to_proto(&state, &project.name, repository))
            .collect(),
    })
}

fn to_proto(state: &ClusterState, project: &str, repository: &RepositoryState) -> Repository {
    let mut commits: Vec<_> = repository
        .processed_commits
        .iter()
        .filter(|(_, processed_commit)| processed_commit.outcome != CommitOutcome::Preexisting)
        .filter(|(_, processed_commit)| !processed_commit.commit.is_empty())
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
        problems: problems(state, project, repository),
        api: repository.api_url.clone().unwrap_or_default(),
        app_id: repository.app_id.clone().unwrap_or_default(),
    }
}

/// Lists the failures of the last poll, and those of reporting statuses and comments to the forge.
fn problems(state: &ClusterState, project: &str, repository: &RepositoryState) -> Vec<RepositoryProblem> {
    let mut problems: Vec<_> =
        repository.problems.iter().map(|(subject, reason)| (describe_ref(subject), reason)).collect();
    if let Some((_, channel)) = state.notifications.channel(&RepositoryState::channel_name(project)) {
        let is_retrying = channel.pending.values().any(|attempts| *attempts > 0);
        let failure = channel.last_failure.iter().filter(|_| is_retrying);
        problems.extend(failure.map(|failure| ("reports".to_owned(), &failure.reason)));
        let refusals = channel.refusals.iter().filter(|(name, _)| state.environment(project, name).is_some());
        let refusals: Vec<_> =
            refusals.map(|(name, reason)| (format!("reports of {name}"), reason)).collect();
        // The refusal of a removed preview's report remains only as the last failure.
        let last_sent = channel.last_sent.as_ref().map(|sent| sent.wall_time);
        let last_failure = channel
            .last_failure
            .iter()
            .filter(|failure| !is_retrying && refusals.is_empty() && last_sent < Some(failure.wall_time));
        problems.extend(last_failure.map(|failure| ("last report".to_owned(), &failure.reason)));
        problems.extend(refusals);
    }
    problems
        .into_iter()
        .map(|(subject, reason)| RepositoryProblem { subject, reason: reason.clone() })
        .collect()
}

/// Describes a git ref: `refs/heads/main` becomes `branch main`.
fn describe_ref(reference: &str) -> String {
    let ref_kinds = [("refs/heads/", "branch"), ("refs/tags/", "tag"), (PULL_PREFIX, "pull request")];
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
