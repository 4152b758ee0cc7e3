//! The handler that connects a repository, or changes the settings of a connected one.

use temps_core::command::{Command, NewRepository, RepositoryCommand};
use temps_core::model::{ClusterState, Forge, Repository, RepositorySecret, Role};
use temps_identity::seal::CHANNEL_PURPOSE;
use temps_wire::proto::{ConnectRepositoryRequest, ConnectRepositoryResponse};
use tonic::Status;
use url::Url;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::merge::{self, Unset};
use crate::handlers::projects::pushes::check_directory;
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
    limits::check_text_length("the project name", &request.project)?;
    limits::check_text_length("the directory", &request.directory)?;
    limits::check_max_len("the address", &request.url, MAX_TEXT_BYTES)?;
    limits::check_max_len("the token", &request.token, MAX_TEXT_BYTES)?;
    limits::check_text_length("the user", &request.user)?;
    limits::check_max_len("the root certificate", &request.root, MAX_PEM_BYTES)?;
    limits::check_max_len("the API address", &request.api, MAX_TEXT_BYTES)?;
    limits::check_text_length("the app ID", &request.app_id)?;
    limits::check_max_len("the app's private key", &request.app_key, MAX_APP_KEY_BYTES)?;
    let has_credentials = [&request.token, &request.app_id, &request.app_key].iter().any(|t| !t.is_empty());
    let unset = Unset::new(
        &request.unset,
        &[
            ("directory", !request.directory.is_empty()),
            ("token", has_credentials),
            ("user", !request.user.is_empty()),
            ("root", !request.root.is_empty()),
            ("allow_private", request.allow_private),
            ("api", !request.api.is_empty()),
        ],
    )?;
    merge::propose(context, &caller, |state| {
        let repository = merge_repository(context, &caller, state, &request, unset)?;
        Ok(Command::Repositories(RepositoryCommand::Connect(repository)))
    })
    .await?;
    let (state, project) = (context.ledger.state(), &request.project);
    Ok(ConnectRepositoryResponse {
        forge: connected(&state, project).map_or("", |stored| stored.forge.as_str()).to_owned(),
        webhook_path: hooks::webhook_path(project),
        webhook_secret: hooks::signing_secret(context, &state, project).unwrap_or_default(),
        webhook_url: hooks::webhook_url(&state, context.ledger.node(), project),
    })
}

fn connected<'a>(state: &'a ClusterState, project: &str) -> Option<&'a Repository> {
    state.repositories.get(&state.project(project)?.id)
}

fn merge_repository(
    context: &ApiContext,
    caller: &Caller,
    state: &ClusterState,
    request: &ConnectRepositoryRequest,
    unset: Unset<'_>,
) -> ApiResult<NewRepository> {
    let stored = connected(state, &request.project);
    let (url, host) =
        parse_url(&unset.merge("url", &request.url, stored.map(|r| &r.url)).unwrap_or_default())?;
    let directory = unset.merge("directory", &request.directory, stored.map(|r| &r.directory));
    let directory = directory.unwrap_or_default().trim_matches('/').to_owned();
    check_directory(&directory)?;
    // All other settings describe the server.
    let stored = stored.filter(|stored| merge::is_same_server(&stored.url, &url));
    let allow_private =
        request.allow_private || stored.is_some_and(|r| r.allow_private && !unset.contains("allow_private"));
    if allow_private {
        // Only admins may use this option, because it lets the caller send requests to any machine in the
        // nodes' private network.
        context.authorize(
            caller,
            Role::Admin,
            Scope::Cluster,
            "connecting a repository in a private network",
        )?;
    }
    let forge = parse_forge(&request.forge, &host, stored)?;
    let api_url = unset.merge("api", &request.api, stored.and_then(|r| r.api_url.as_ref()));
    let api_url = api_url.map(|api| parse_api_url(forge, &api)).transpose()?;
    let root_cert = unset.merge("root", &request.root, stored.and_then(|r| r.root_cert.as_ref()));

    let stored_secret: RepositorySecret =
        stored.and_then(|r| merge::open(context, CHANNEL_PURPOSE, &r.secret)).unwrap_or_default();
    // A token and an app replace each other.
    let is_app_given = !request.app_id.is_empty() || !request.app_key.is_empty();
    let stored_app_id = stored.and_then(|r| r.app_id.as_ref()).filter(|_| request.token.is_empty());
    let app_id = unset.merge("token", &request.app_id, stored_app_id);
    let app_key = stored_secret.app_key.filter(|_| app_id.is_some() && app_id.as_ref() == stored_app_id);
    let app_key = unset.merge("token", &request.app_key, app_key.as_ref());
    let token = unset.merge("token", &request.token, stored_secret.token.as_ref().filter(|_| !is_app_given));
    let user = unset.merge("user", &request.user, stored_secret.user.as_ref().filter(|_| token.is_some()));
    let keeps_credentials =
        token.is_some() && request.token.is_empty() || app_key.is_some() && request.app_key.is_empty();
    if let Some(stored) = stored.filter(|_| keeps_credentials) {
        let is_same_receiver = Repository::is_same_url(&stored.url, &url)
            && (stored.forge, &stored.api_url) == (forge, &api_url)
            && (root_cert.is_none() || root_cert == stored.root_cert);
        if !is_same_receiver {
            return Err(Status::invalid_argument(
                "the stored credentials are not used with another URL, forge, API or root certificate; give the token or the app's key again",
            ));
        }
        // Otherwise a deployer could read any directory of the repository with somebody else's token.
        if caller.name != stored.connected_by && caller.grant.global_role() != Some(Role::Admin) {
            return Err(Status::permission_denied(format!(
                "only {} and cluster admins may use the stored credentials; give a token or an app's key of your own",
                stored.connected_by
            )));
        }
    }
    if let Some(stored) = stored.filter(|stored| stored.connected_by != caller.name) {
        check_takeover(stored, request, unset)?;
    }
    if app_id.is_some() || app_key.is_some() {
        check_app(forge, app_id.as_deref().unwrap_or_default(), app_key.as_deref().unwrap_or_default())?;
        if token.is_some() || user.is_some() {
            return Err(Status::invalid_argument("a GitHub App needs no token and no user name; omit them"));
        }
    } else if forge != Forge::Git && token.is_none() {
        return Err(Status::invalid_argument(format!(
            "{} requires an access token for pull requests; provide a token with read access to the repository and write access to commit statuses and comments",
            forge.as_str()
        )));
    }
    let project = request.project.clone();
    // The forge's webhook must survive a change of the URL. Its key can only trigger polls.
    let webhook_key = hooks::signing_secret(context, state, &project)
        .unwrap_or_else(|| hooks::derive_secret(&context.identity, &project, &url));
    let secret = RepositorySecret { user, webhook_key: Some(webhook_key), token, app_key };
    let secret = serde_json::to_string(&secret).map_err(|error| Status::internal(error.to_string()))?;
    let secret = merge::seal(context, CHANNEL_PURPOSE, &secret, None)?;
    Ok(NewRepository {
        project,
        forge,
        url,
        directory,
        secret,
        api_url,
        app_id,
        root_cert,
        allow_private,
        basis: None,
    })
}

/// Refuses to keep a receiver of credentials that somebody else chose. This also applies to a request without
/// credentials, because it makes the caller `connected_by`, whose next token would not be checked.
fn check_takeover(
    stored: &Repository,
    request: &ConnectRepositoryRequest,
    unset: Unset<'_>,
) -> ApiResult<()> {
    let mut steps = Vec::new();
    if request.url.is_empty() {
        steps.push(format!("give the URL again (it is {})", stored.url));
    }
    if let Some(api) = stored.api_url.as_ref().filter(|_| request.api.is_empty() && !unset.contains("api")) {
        steps.push(format!("give --api again (it is {api}) or add `--unset api`"));
    }
    if stored.root_cert.is_some() && request.root.is_empty() && !unset.contains("root") {
        steps.push("give the root certificate again or add `--unset root`".to_owned());
    }
    if steps.is_empty() {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{} chose the server that receives this repository's credentials, so you must confirm it; {}",
        stored.connected_by,
        steps.join("; ")
    )))
}

fn parse_forge(name: &str, host: &str, stored: Option<&Repository>) -> ApiResult<Forge> {
    match name {
        "" => stored.map(|stored| stored.forge).or_else(|| Forge::from_host(host)).ok_or_else(|| {
            Status::invalid_argument(format!(
                "cannot detect the forge type of {host}; set --forge to `github`, `gitlab`, `forgejo`, `gitea`, `bitbucket` or `git` (`git` supports branches but not pull requests)"
            ))
        }),
        name => Forge::from_name(name).ok_or_else(|| {
            let supported_forges = Forge::ALL.map(Forge::as_str).join(", ");
            Status::invalid_argument(format!("unknown forge {name:?}; supported forges: {supported_forges}"))
        }),
    }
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

/// Returns the clone URL and the host of a repository. Also accepts the SSH form
/// `git@github.com:ann/shop.git`.
fn parse_url(input: &str) -> ApiResult<(String, String)> {
    let input = input.trim().trim_end_matches('/');
    // The input is not quoted, because it may contain a password.
    let invalid_url_error =
        || Status::invalid_argument("this is not a repository URL; use the form https://github.com/ann/shop");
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

#[cfg(test)]
mod tests {
    use super::parse_url;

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
        for invalid_url in [
            "shop",
            "https://github.com",
            "ssh://ann:secret@host/x",
            "https://ann:secret@github.com/ann/shop",
        ] {
            assert!(!parse_url(invalid_url).unwrap_err().message().contains("secret"), "{invalid_url}");
        }
    }
}
