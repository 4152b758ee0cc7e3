//! API client for forges (Git hosts such as GitHub): lists open pull requests, sets commit statuses, and
//! maintains one comment per preview.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderName};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::{Value, json};
use temps_core::model::{ChannelSecret, Forge, Notification, Phase, PullRequest, Topic, short_hash};
use url::Url;

use crate::request::{self, OutboundRequest, SendError};
use crate::resolve::Resolver;

/// Maximum response size. Large enough for 100 pull requests with all their details.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Maximum number of pages to fetch when listing pull requests.
const MAX_PAGES: usize = 10;
const PAGE_SIZE: usize = 50;
/// Maximum length of a commit status description, in characters. Within the limit of every forge.
const MAX_DESCRIPTION_CHARS: usize = 130;

/// API client for one repository on a forge.
pub(crate) struct ForgeClient<'a> {
    pub(crate) forge: Forge,
    /// Clone URL of the repository.
    pub(crate) url: &'a str,
    pub(crate) secret: &'a ChannelSecret,
    pub(crate) root_cert: Option<&'a str>,
    pub(crate) allow_private: bool,
    pub(crate) resolver: &'a dyn Resolver,
}

impl ForgeClient<'_> {
    /// Returns the API base URL and the repository path, such as `ann/shop`.
    fn api_base_and_path(&self) -> Result<(String, String), SendError> {
        let url = Url::parse(self.url).map_err(|_| SendError::new("the repository URL is invalid"))?;
        let host = url.host_str().unwrap_or_default();
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let origin = format!("{}://{host}{port}", url.scheme());
        let path = url.path().trim_matches('/').trim_end_matches(".git").to_owned();
        let base_url = match self.forge {
            Forge::Github if host == "github.com" => "https://api.github.com".to_owned(),
            Forge::Github => format!("{origin}/api/v3"),
            Forge::Gitlab => format!("{origin}/api/v4"),
            Forge::Forgejo => format!("{origin}/api/v1"),
            Forge::Bitbucket if host == "bitbucket.org" => "https://api.bitbucket.org/2.0".to_owned(),
            Forge::Bitbucket | Forge::Git => format!("{origin}/2.0"),
        };
        Ok((base_url, path))
    }

    fn repo_url(&self) -> Result<String, SendError> {
        let (api, path) = self.api_base_and_path()?;
        Ok(match self.forge {
            Forge::Gitlab => format!("{api}/projects/{}", path.replace('/', "%2F")),
            Forge::Bitbucket => format!("{api}/repositories/{path}"),
            Forge::Github | Forge::Forgejo | Forge::Git => format!("{api}/repos/{path}"),
        })
    }

    fn headers(&self) -> Result<HeaderMap, SendError> {
        let token = self.secret.password.as_deref().unwrap_or_default();
        let basic_auth = |user: &str| format!("Basic {}", STANDARD.encode(format!("{user}:{token}")));
        let (name, value) = match (self.forge, &self.secret.url) {
            (Forge::Gitlab, _) => (HeaderName::from_static("private-token"), token.to_owned()),
            (Forge::Forgejo, _) => (AUTHORIZATION, format!("token {token}")),
            (Forge::Bitbucket, Some(user)) => (AUTHORIZATION, basic_auth(user)),
            (Forge::Github | Forge::Bitbucket | Forge::Git, _) => (AUTHORIZATION, format!("Bearer {token}")),
        };
        let value = HeaderValue::from_str(&value)
            .map_err(|_| SendError::new("the token is not a valid header value"))?;
        let accept_header = match self.forge {
            Forge::Github => "application/vnd.github+json",
            _ => "application/json",
        };
        Ok(HeaderMap::from_iter([(name, value), (ACCEPT, HeaderValue::from_static(accept_header))]))
    }

    async fn call(&self, method: Method, url: &str, body: Option<Value>) -> Result<Value, SendError> {
        let outbound_request = OutboundRequest {
            method,
            content_type: "application/json",
            url,
            root_cert: self.root_cert,
            allow_private: self.allow_private,
            resolver: self.resolver,
            headers: self.headers()?,
            body: body.map_or_else(Bytes::new, |body| body.to_string().into()),
        };
        let (status, response) = request::fetch(outbound_request, MAX_RESPONSE_BYTES).await?;
        let reason = match status {
            StatusCode::UNAUTHORIZED => "the token is invalid or has expired",
            StatusCode::FORBIDDEN => "the token lacks permission for this request",
            StatusCode::NOT_FOUND => "the repository does not exist, or the token has no access to it",
            status if status.is_success() => {
                return serde_json::from_slice(&response)
                    .map_err(|_| SendError::new("the response is not valid JSON"));
            }
            _ => "",
        };
        let text = String::from_utf8_lossy(&response);
        let excerpt: String = text.chars().filter(|c| !c.is_control()).take(200).collect();
        Err(SendError::new(if reason.is_empty() {
            format!("the server returned {status}: {excerpt}")
        } else {
            reason.to_owned()
        }))
    }

    /// Returns all open pull requests by number.
    pub(crate) async fn pull_requests(&self) -> Result<BTreeMap<u64, PullRequest>, SendError> {
        if !self.forge.has_pull_requests() {
            return Ok(BTreeMap::new());
        }
        let repo_url = self.repo_url()?;
        let mut pull_requests = BTreeMap::new();
        for page in 1..=MAX_PAGES {
            let url = match self.forge {
                Forge::Gitlab => {
                    format!("{repo_url}/merge_requests?state=opened&per_page={PAGE_SIZE}&page={page}")
                }
                Forge::Bitbucket => {
                    format!("{repo_url}/pullrequests?state=OPEN&pagelen={PAGE_SIZE}&page={page}")
                }
                Forge::Forgejo => format!("{repo_url}/pulls?state=open&limit={PAGE_SIZE}&page={page}"),
                Forge::Github | Forge::Git => {
                    format!("{repo_url}/pulls?state=open&per_page={PAGE_SIZE}&page={page}")
                }
            };
            let response = self.call(Method::GET, &url, None).await?;
            let listing = if self.forge == Forge::Bitbucket { &response["values"] } else { &response };
            let listing = listing
                .as_array()
                .ok_or_else(|| SendError::new("the response is not a list of pull requests"))?;
            pull_requests.extend(listing.iter().filter_map(|item| parse_pull_request(self.forge, item)));
            if listing.len() < PAGE_SIZE {
                break;
            }
        }
        Ok(pull_requests)
    }

    /// Reports a deployment's progress as a commit status. For a preview, also posts the preview URL as a
    /// pull request comment.
    pub(crate) async fn report_deployment(&self, notification: &Notification) -> Result<(), SendError> {
        let Some(deployment) =
            notification.deployment.as_ref().filter(|deployment| !deployment.commit.is_empty())
        else {
            return Ok(());
        };
        let commit = &deployment.commit;
        let state = match (notification.topic, deployment.phase) {
            (Topic::Started, _) => CommitStatus::Pending,
            (Topic::Succeeded, _) => CommitStatus::Success,
            (Topic::Cancelled, Phase::Superseded | Phase::Cancelled) => CommitStatus::Cancelled,
            _ => CommitStatus::Failure,
        };
        let repo_url = self.repo_url()?;
        let description: String = notification.title.chars().take(MAX_DESCRIPTION_CHARS).collect();
        let name = format!("temps/{} ({})", notification.project, notification.environment);
        let url = Some(&deployment.url).filter(|url| !url.is_empty());
        let state_name = state.api_name(self.forge);
        let (endpoint, body) = match self.forge {
            Forge::Gitlab => (
                format!("{repo_url}/statuses/{commit}"),
                json!({ "state": state_name, "name": name, "target_url": url, "description": description }),
            ),
            Forge::Bitbucket => (
                format!("{repo_url}/commit/{commit}/statuses/build"),
                // Bitbucket requires a URL.
                json!({ "key": name.chars().take(40).collect::<String>(), "state": state_name, "name": name,
                        "url": url.map_or(self.url, |url| url), "description": description }),
            ),
            Forge::Github | Forge::Forgejo | Forge::Git => (
                format!("{repo_url}/statuses/{commit}"),
                json!({ "state": state_name, "context": name, "target_url": url, "description": description }),
            ),
        };
        match self.call(Method::POST, &endpoint, Some(body)).await {
            // GitLab rejects setting the same status twice.
            Err(error) if self.forge == Forge::Gitlab && error.reason.contains("Cannot transition") => {}
            result => drop(result?),
        }
        if self.forge == Forge::Github && state != CommitStatus::Pending {
            self.record_deployment(&repo_url, notification, state).await;
        }
        let Some(number) = deployment.pull_request.filter(|_| state != CommitStatus::Cancelled) else {
            return Ok(());
        };
        let short_commit = short_hash(commit);
        let text = match (state, url) {
            (CommitStatus::Pending, _) => format!("Commit {short_commit} is being deployed."),
            (CommitStatus::Success, Some(url)) => format!("Commit {short_commit} is live at {url}"),
            (CommitStatus::Success, None) => format!("Commit {short_commit} is live."),
            (CommitStatus::Failure | CommitStatus::Cancelled, _) => {
                format!("Commit {short_commit} was not deployed: {}", notification.title)
            }
        };
        self.upsert_comment(&notification.project, number, &text).await
    }

    /// Creates a GitHub deployment record, which adds a deployment button to the pull request. Errors are
    /// ignored, because the token may lack the required permission.
    async fn record_deployment(&self, repo_url: &str, notification: &Notification, state: CommitStatus) {
        let Some(deployment) = &notification.deployment else { return };
        let is_transient = deployment.pull_request.is_some();
        let environment = format!("{} ({})", notification.project, notification.environment);
        let body = json!({ "ref": deployment.commit, "environment": environment, "auto_merge": false,
                          "required_contexts": [], "transient_environment": is_transient });
        let response = self.call(Method::POST, &format!("{repo_url}/deployments"), Some(body)).await;
        let Some(id) = response.ok().and_then(|response| response["id"].as_u64()) else { return };
        let url = Some(&deployment.url).filter(|url| !url.is_empty());
        let status = json!({ "state": state.api_name(self.forge), "environment_url": url });
        if let Err(error) =
            self.call(Method::POST, &format!("{repo_url}/deployments/{id}/statuses"), Some(status)).await
        {
            tracing::debug!(error = error.reason, "failed to update the GitHub deployment record");
        }
    }

    /// Creates or updates the project's preview comment. Each project has at most one comment per pull
    /// request.
    pub(crate) async fn upsert_comment(
        &self,
        project: &str,
        number: u64,
        text: &str,
    ) -> Result<(), SendError> {
        let repo_url = self.repo_url()?;
        // The heading identifies the comment for later updates.
        let heading = format!("**Preview of {project}**");
        let text = format!("{heading}\n\n{text}");
        let comments_url = match self.forge {
            Forge::Gitlab => format!("{repo_url}/merge_requests/{number}/notes"),
            Forge::Bitbucket => format!("{repo_url}/pullrequests/{number}/comments"),
            Forge::Github | Forge::Forgejo | Forge::Git => format!("{repo_url}/issues/{number}/comments"),
        };
        let listing =
            self.call(Method::GET, &format!("{comments_url}?per_page=100&pagelen=100"), None).await?;
        let listing = if self.forge == Forge::Bitbucket { listing["values"].clone() } else { listing };
        let comment_text = |item: &Value| {
            item["body"].as_str().or_else(|| item["content"]["raw"].as_str()).map(str::to_owned)
        };
        let is_preview_comment =
            |item: &&Value| comment_text(item).is_some_and(|body| body.starts_with(&heading));
        let existing_comment = listing.as_array().into_iter().flatten().find(is_preview_comment);
        if existing_comment.and_then(comment_text).is_some_and(|body| body == text) {
            return Ok(());
        }
        let id = existing_comment.and_then(|comment| comment["id"].as_u64());
        let body = match self.forge {
            Forge::Bitbucket => json!({ "content": { "raw": text } }),
            _ => json!({ "body": text }),
        };
        let (method, endpoint) = match (id, self.forge) {
            (None, _) => (Method::POST, comments_url),
            (Some(id), Forge::Github | Forge::Forgejo | Forge::Git) => {
                (Method::PATCH, format!("{repo_url}/issues/comments/{id}"))
            }
            (Some(id), Forge::Gitlab | Forge::Bitbucket) => (Method::PUT, format!("{comments_url}/{id}")),
        };
        self.call(method, &endpoint, Some(body)).await.map(drop)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitStatus {
    Pending,
    Success,
    Failure,
    Cancelled,
}

impl CommitStatus {
    fn api_name(self, forge: Forge) -> &'static str {
        match (forge, self) {
            (Forge::Bitbucket, Self::Pending) => "INPROGRESS",
            (Forge::Bitbucket, Self::Success) => "SUCCESSFUL",
            (Forge::Bitbucket, Self::Failure) => "FAILED",
            (Forge::Bitbucket, Self::Cancelled) => "STOPPED",
            (Forge::Gitlab, Self::Failure) => "failed",
            (Forge::Gitlab, Self::Cancelled) => "canceled",
            (_, Self::Pending) => "pending",
            (_, Self::Success) => "success",
            (_, Self::Failure) => "failure",
            (_, Self::Cancelled) => "error",
        }
    }
}

/// Parses one entry of a forge's pull request listing.
fn parse_pull_request(forge: Forge, item: &Value) -> Option<(u64, PullRequest)> {
    let to_string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let title = to_string(&item["title"]);
    Some(match forge {
        Forge::Gitlab => {
            let number = item["iid"].as_u64()?;
            let pull_request = PullRequest {
                title,
                author: to_string(&item["author"]["username"]),
                branch: to_string(&item["source_branch"]),
                commit: to_string(&item["sha"]),
                reference: format!("refs/merge-requests/{number}/head"),
                fork: item["source_project_id"] != item["target_project_id"],
                approved_commit: None,
            };
            (number, pull_request)
        }
        Forge::Bitbucket => {
            let (source, target_repo) = (&item["source"], &item["destination"]["repository"]["full_name"]);
            let branch = to_string(&source["branch"]["name"]);
            let pull_request = PullRequest {
                title,
                author: to_string(&item["author"]["display_name"]),
                reference: format!("refs/heads/{branch}"),
                branch,
                commit: to_string(&source["commit"]["hash"]),
                fork: source["repository"]["full_name"] != *target_repo,
                approved_commit: None,
            };
            (item["id"].as_u64()?, pull_request)
        }
        Forge::Github | Forge::Forgejo | Forge::Git => {
            let number = item["number"].as_u64()?;
            let (head, base) = (&item["head"], &item["base"]);
            let pull_request = PullRequest {
                title,
                author: to_string(&item["user"]["login"]),
                branch: to_string(&head["ref"]),
                commit: to_string(&head["sha"]),
                reference: format!("refs/pull/{number}/head"),
                // The fork's repository may have been deleted.
                fork: head["repo"]["full_name"].is_null()
                    || head["repo"]["full_name"] != base["repo"]["full_name"],
                approved_commit: None,
            };
            (number, pull_request)
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use temps_core::model::{
        ChannelSecret, DeploymentId, DeploymentSnapshot, Forge, Notification, Phase, Topic,
    };

    use super::{ForgeClient, parse_pull_request};
    use crate::mock::MockHttpServer;
    use crate::resolve::SystemResolver;

    /// The mock responses follow each forge's API documentation.
    #[tokio::test]
    async fn reports_deployment_to_each_forge() {
        let repo_path = "/repos/ann/shop";
        for (forge, status_path, state_name, comment_request) in [
            (
                Forge::Github,
                format!("/api/v3{repo_path}/statuses/6dcb09b"),
                "success",
                format!("PATCH /api/v3{repo_path}/issues/comments/7"),
            ),
            (
                Forge::Forgejo,
                format!("/api/v1{repo_path}/statuses/6dcb09b"),
                "success",
                format!("PATCH /api/v1{repo_path}/issues/comments/7"),
            ),
            (
                Forge::Gitlab,
                "/api/v4/projects/ann%2Fshop/statuses/6dcb09b".to_owned(),
                "success",
                "PUT /api/v4/projects/ann%2Fshop/merge_requests/42/notes/7".to_owned(),
            ),
            (
                Forge::Bitbucket,
                "/2.0/repositories/ann/shop/commit/6dcb09b/statuses/build".to_owned(),
                "SUCCESSFUL",
                "PUT /2.0/repositories/ann/shop/pullrequests/42/comments/7".to_owned(),
            ),
        ] {
            let mock = MockHttpServer::start(move |request, _| {
                let old_comment = "**Preview of shop**\n\nCommit 1234567 is live.";
                let listing = match forge {
                    Forge::Bitbucket => json!({ "values": [{ "id": 7, "content": { "raw": old_comment } }] }),
                    _ => json!([{ "id": 6, "body": "Nice!" }, { "id": 7, "body": old_comment }]),
                };
                let response = if request.starts_with("GET") { listing } else { json!({ "id": 1 }) };
                (200, response.to_string())
            })
            .await;
            let url = format!("{}/ann/shop", mock.url);
            let secret = ChannelSecret { password: Some("token".to_owned()), ..ChannelSecret::default() };
            let client = ForgeClient {
                forge,
                url: &url,
                secret: &secret,
                root_cert: None,
                allow_private: true,
                resolver: &SystemResolver,
            };
            let snapshot = DeploymentSnapshot {
                number: DeploymentId(3),
                phase: Phase::Succeeded,
                reason: String::new(),
                commit: "6dcb09b".to_owned(),
                pull_request: Some(42),
                url: "https://pr-42-shop.example.com/".to_owned(),
            };
            let notification = Notification {
                topic: Topic::Succeeded,
                wall_time: 0,
                created_at: 0,
                project: "shop".to_owned(),
                environment: "pr-42".to_owned(),
                deployment: Some(snapshot),
                title: "Deployed".to_owned(),
                details: Vec::new(),
            };
            client
                .report_deployment(&notification)
                .await
                .unwrap_or_else(|error| panic!("{forge:?}: {}", error.reason));
            let requests = mock.requests();
            assert_eq!(requests[0].0, format!("POST {status_path}"), "{forge:?}");
            assert!(requests[0].1.contains(state_name), "{forge:?}: {}", requests[0].1);
            let last_request = requests.last().unwrap();
            assert_eq!(last_request.0, comment_request, "{forge:?}");
            assert!(
                last_request.1.contains("https://pr-42-shop.example.com/"),
                "{forge:?}: {}",
                last_request.1
            );
        }
    }

    /// The inputs are trimmed from the examples in each forge's API documentation.
    #[test]
    fn parses_pull_requests_of_each_forge() {
        let github_pr = json!({ "number": 42, "title": "New checkout", "user": { "login": "ann" },
            "head": { "ref": "checkout", "sha": "6dcb09b", "repo": { "full_name": "ann/shop" } },
            "base": { "ref": "main", "repo": { "full_name": "ann/shop" } } });
        let gitlab_pr = json!({ "id": 1, "iid": 42, "title": "New checkout", "author": { "username": "ann" },
            "source_branch": "checkout", "sha": "6dcb09b", "source_project_id": 2, "target_project_id": 2 });
        let bitbucket_pr = json!({ "id": 42, "title": "New checkout", "author": { "display_name": "ann" },
            "source": { "branch": { "name": "checkout" }, "commit": { "hash": "6dcb09b" },
                        "repository": { "full_name": "ann/shop" } },
            "destination": { "repository": { "full_name": "ann/shop" } } });
        for (forge, item) in [
            (Forge::Github, &github_pr),
            (Forge::Forgejo, &github_pr),
            (Forge::Gitlab, &gitlab_pr),
            (Forge::Bitbucket, &bitbucket_pr),
        ] {
            let (number, pull) = parse_pull_request(forge, item).unwrap();
            let actual =
                (number, pull.branch.as_str(), pull.commit.as_str(), pull.author.as_str(), pull.fork);
            assert_eq!(actual, (42, "checkout", "6dcb09b", "ann", false), "{forge:?}");
        }
        let mut fork_pr = github_pr;
        fork_pr["head"]["repo"] = json!({ "full_name": "eve/shop" });
        assert!(parse_pull_request(Forge::Github, &fork_pr).unwrap().1.fork);
        fork_pr["head"]["repo"] = json!(null);
        assert!(
            parse_pull_request(Forge::Github, &fork_pr).unwrap().1.fork,
            "a deleted fork is still a fork"
        );
    }
}
