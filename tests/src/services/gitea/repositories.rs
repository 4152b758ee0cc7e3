//! What users do on Gitea: host repositories, fork them, and work with pull requests. A `name` is that of one
//! of the owner's repositories.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use super::{Gitea, OWNER, PASSWORD, READER};
use crate::clients::repository::Repository;
use crate::cluster::Cluster;
use crate::cluster::deployment::{json_list, json_str};
use crate::error::{Result, TestError};
use crate::wait;

/// How long Gitea may take to find that a pull request can be merged.
const MERGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Gitea {
    /// Returns the address of a repository, as a user would copy it from the browser.
    #[must_use]
    pub fn url(&self, name: &str) -> String {
        format!("http://{}/{OWNER}/{name}", self.proxy.address)
    }

    /// Creates an empty private repository with the object format `sha1` or `sha256`.
    pub fn create(&self, name: &str, object_format: &str) -> Result {
        let settings = json!({ "name": name, "private": true, "object_format_name": object_format });
        self.api(OWNER, Method::POST, "user/repos", &settings).map(drop)
    }

    /// Creates a repository, adds it to `local` as the remote `forge`, and pushes `main`.
    pub fn host(&self, name: &str, local: &Repository) -> Result {
        self.create(name, &local.git(&["rev-parse", "--show-object-format"])?)?;
        local.git(&["remote", "add", "forge", &self.push_url(OWNER, OWNER, name)])?;
        local.git(&["push", "-q", "forge", "main"]).map(drop)
    }

    /// Lets the reader fork a repository. Adds two remotes to `local` that push as the reader: `fork`, and
    /// `upstream` for the repository itself.
    pub fn fork(&self, name: &str, local: &Repository) -> Result {
        let access = json!({ "permission": "read" });
        self.call(Method::PUT, name, &format!("/collaborators/{READER}"), &access)?;
        self.api(READER, Method::POST, &format!("repos/{OWNER}/{name}/forks"), &json!({}))?;
        local.git(&["remote", "add", "fork", &self.push_url(READER, READER, name)])?;
        local.git(&["remote", "add", "upstream", &self.push_url(READER, OWNER, name)]).map(drop)
    }

    /// Lets the owner read the reader's fork, which is as private as its origin.
    pub fn share_fork(&self, name: &str) -> Result {
        let path = format!("repos/{READER}/{name}/collaborators/{OWNER}");
        self.api(READER, Method::PUT, &path, &json!({ "permission": "read" })).map(drop)
    }

    /// Changes settings of a repository, such as `name` or `has_pull_requests`.
    pub fn edit(&self, name: &str, settings: &Value) -> Result {
        self.call(Method::PATCH, name, "", settings).map(drop)
    }

    /// Connects a repository to the project of the same name, and returns the secret for webhooks.
    pub fn connect(&self, cluster: &Cluster, name: &str) -> Result<String> {
        cluster.create_project(name)?;
        let (url, token_path) = (self.url(name), self.token_path());
        let flags = ["--forge", "gitea", "--allow-private", "--token-file", &token_path, "-p", name];
        let response = cluster.cli().json(&[&["repositories", "connect", &url][..], &flags].concat())?;
        Ok(json_str(&response, "webhook_secret"))
    }

    /// Sends the repository's pushes and pull requests to `url`.
    pub fn add_webhook(&self, name: &str, url: &str, secret: &str) -> Result {
        let webhook = json!({ "type": "gitea", "active": true, "events": ["push", "pull_request"],
                              "config": { "url": url, "content_type": "json", "secret": secret } });
        self.call(Method::POST, name, "/hooks", &webhook).map(drop)
    }

    /// Opens a pull request from a branch of the author's repository, and returns its number.
    pub fn open_pull_request(&self, name: &str, author: &str, branch: &str) -> Result<u64> {
        let request = json!({ "head": format!("{author}:{branch}"), "base": "main", "title": "A change" });
        let response = self.api(author, Method::POST, &format!("repos/{OWNER}/{name}/pulls"), &request)?;
        response["number"].as_u64().ok_or_else(|| TestError::new(format!("no number in {response}")))
    }

    pub fn close_pull_request(&self, name: &str, number: u64) -> Result {
        self.call(Method::PATCH, name, &format!("/pulls/{number}"), &json!({ "state": "closed" })).map(drop)
    }

    /// Merges a pull request, deletes its branch, and returns the merge commit.
    pub fn merge_pull_request(&self, name: &str, number: u64) -> Result<String> {
        let path = format!("/pulls/{number}");
        let options = json!({ "Do": "merge", "delete_branch_after_merge": true });
        wait::find("the pull request to be merged", MERGE_TIMEOUT, || {
            // Gitea refuses while it checks for conflicts.
            let _ = self.call(Method::POST, name, &format!("{path}/merge"), &options);
            let pull_request = self.call(Method::GET, name, &path, &Value::Null).ok()?;
            pull_request["merge_commit_sha"].as_str().map(str::to_owned)
        })
    }

    /// Returns the statuses that Gitea shows for a commit, each as `CONTEXT: STATE`.
    pub fn statuses(&self, name: &str, commit: &str) -> Result<Vec<String>> {
        let combined = self.call(Method::GET, name, &format!("/commits/{commit}/status"), &Value::Null)?;
        let describe = |status| format!("{}: {}", json_str(status, "context"), json_str(status, "status"));
        Ok(json_list(&combined, "statuses").iter().map(describe).collect())
    }

    /// Comments on a pull request as the reader.
    pub fn add_comment(&self, name: &str, number: u64, text: &str) -> Result {
        let path = format!("repos/{OWNER}/{name}/issues/{number}/comments");
        self.api(READER, Method::POST, &path, &json!({ "body": text })).map(drop)
    }

    /// Returns the texts of a pull request's comments.
    pub fn comments(&self, name: &str, number: u64) -> Result<Vec<String>> {
        let comments = self.call(Method::GET, name, &format!("/issues/{number}/comments"), &Value::Null)?;
        Ok(comments.as_array().into_iter().flatten().map(|comment| json_str(comment, "body")).collect())
    }

    fn call(&self, method: Method, name: &str, path: &str, body: &Value) -> Result<Value> {
        self.api(OWNER, method, &format!("repos/{OWNER}/{name}{path}"), body)
    }

    #[must_use]
    pub fn push_url(&self, user: &str, owner: &str, name: &str) -> String {
        format!("http://{user}:{PASSWORD}@{}/{owner}/{name}.git", self.proxy.address)
    }
}
