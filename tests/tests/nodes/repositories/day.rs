//! A working day of a team whose repository is on Gitea, with everything that can go wrong on such a day.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::gitea::{Gitea, OWNER, READER};
use temps_tests::{check, check_eq, wait};

use super::{app, await_deployed, await_success, production_version};
use crate::previews::{files_mentioning, find_preview, has_commit, open_preview};

const PROJECT: &str = "day";
/// A reader's comment that looks like the cluster's. The owner's token would be allowed to edit it.
const FORGED_COMMENT: &str = "**Preview of day**\n\nThis one is mine.";
/// Shorter than the interval between polls.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(40);

struct Day<'a> {
    cluster: &'a mut Cluster,
    gitea: Gitea,
    /// The repository's current name on Gitea.
    name: &'static str,
    repository: Repository,
    webhook_secret: String,
    /// Each commit that was deployed, with its environment, oldest first.
    deployed: Vec<(String, String)>,
}

#[test]
#[ignore = "needs Gitea"]
fn a_day_on_gitea_ends_with_right_deployments_statuses_and_comments() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let (gitea, repository) = (Gitea::start(cluster)?, Repository::init(cluster, PROJECT)?);
        let mut day = Day {
            cluster,
            gitea,
            name: PROJECT,
            repository,
            webhook_secret: String::new(),
            deployed: Vec::new(),
        };
        day.connect_and_push()?;
        day.open_pull_requests()?;
        day.push_to_pull_requests()?;
        day.lose_the_forge()?;
        day.rename_and_merge()?;
        day.end_pull_requests()?;
        day.check_the_result()?;
        day.push_while_stopped()?;
        day.disconnect()
    })
}

impl Day<'_> {
    fn connect_and_push(&mut self) -> Result {
        let commit = self.commit("v1")?;
        self.gitea.host(PROJECT, &self.repository)?;
        self.webhook_secret = self.gitea.connect(self.cluster, PROJECT)?;
        self.await_production(&commit, "v1")?;

        // The request for "pending" fails. Its retry must not overwrite "success".
        self.gitea.proxy.fails_next_status.store(true, Ordering::SeqCst);
        let commit = self.commit("v2")?;
        self.repository.git(&["push", "-q", "forge", "main"])?;
        self.await_production(&commit, "v2")?;
        check!(!self.gitea.proxy.fails_next_status.load(Ordering::SeqCst), "no status request failed");
        Ok(())
    }

    /// Opens three pull requests, which take two pages: from a branch, from a fork, and with AGit.
    fn open_pull_requests(&mut self) -> Result {
        self.gitea.fork(PROJECT, &self.repository)?;
        let commit = self.commit_on("checkout", "v3")?;
        self.repository.git(&["push", "-q", "forge", "checkout"])?;
        self.gitea.open_pull_request(PROJECT, OWNER, "checkout")?;
        self.await_preview(1, &commit, "v3")?;

        let commit = self.commit_on("idea", "v4")?;
        self.repository.git(&["push", "-q", "fork", "idea"])?;
        self.gitea.open_pull_request(PROJECT, READER, "idea")?;
        self.gitea.add_comment(PROJECT, 2, FORGED_COMMENT)?;
        self.await_approval_request(2, &commit)?;
        check!(find_preview(self.cluster, PROJECT, "pr-2")?.is_null(), "an unapproved commit was built");
        let output = self.cluster.cli().run(&["previews", "approve", "2", &commit[..8], "-p", PROJECT])?;
        check!(
            output.code == 2 && output.stderr.contains(&commit),
            "an abbreviated hash can be forged and must be refused: {output:#?}"
        );
        self.cluster.cli().text(&["previews", "approve", "2", &commit, "-p", PROJECT])?;
        self.await_preview(2, &commit, "v4")?;

        let commit = self.commit_on("topic", "v5")?;
        self.repository.git(&["push", "-q", "upstream", "HEAD:refs/for/main/topic"])?;
        self.await_approval_request(3, &commit)?;
        check_eq!(self.cluster.repository(PROJECT)["open_pull_requests"], 3, "open pull requests");
        self.check_preview(1, "v3")
    }

    /// A force push updates the preview of a branch, and needs a new approval in a fork.
    fn push_to_pull_requests(&mut self) -> Result {
        let commit = self.commit_on("checkout", "v6")?;
        self.repository.git(&["push", "-q", "--force", "forge", "checkout"])?;
        self.await_preview(1, &commit, "v6")?;
        let commit = self.commit_on("idea", "v7")?;
        self.repository.git(&["push", "-q", "--force", "fork", "idea"])?;
        self.await_approval_request(2, &commit)?;
        self.check_preview(2, "v4")
    }

    fn lose_the_forge(&mut self) -> Result {
        self.gitea.stop();
        let failure = || json_str(&self.cluster.repository(PROJECT), "failure");
        self.cluster
            .sync_until(PROJECT, "the failure to be shown", || failure().contains("502").then_some(()))?;
        self.gitea.resume()?;
        self.await_no_problems()?;
        self.check_preview(1, "v6")?;
        self.check_preview(2, "v4")
    }

    /// The leader is killed while it fetches the merge commit from the repository's new address.
    fn rename_and_merge(&mut self) -> Result {
        self.gitea.edit(self.name, &json!({ "name": "evening" }))?;
        self.name = "evening";
        check!(
            !files_mentioning(self.cluster, "pr-1").is_empty(),
            "the search should find a preview's files"
        );
        let commit = self.gitea.merge_pull_request(self.name, 1)?;
        let leader = self.cluster.leader()?;
        self.cluster.cli().text(&["repositories", "sync", "-p", PROJECT])?;
        wait::until("the leader to start its poll", DEPLOY_TIMEOUT, || {
            !self.workspaces().is_empty() || self.cluster.repository(PROJECT).to_string().contains(&commit)
        })?;
        self.cluster.nodes[leader].kill()?;
        self.cluster.heal()?;
        self.await_production(&commit, "v6")?;
        self.await_comment(1, "The preview was removed.")
    }

    /// Production is still deployed once the team has switched pull requests off.
    fn end_pull_requests(&mut self) -> Result {
        self.gitea.close_pull_request(self.name, 2)?;
        self.gitea.close_pull_request(self.name, 3)?;
        self.await_comment(2, "The preview was removed.")?;
        self.gitea.edit(self.name, &json!({ "has_pull_requests": false }))?;
        self.repository.git(&["fetch", "-q", "forge", "main"])?;
        self.repository.git(&["checkout", "-q", "-B", "main", "FETCH_HEAD"])?;
        let commit = self.commit("v8")?;
        self.repository.git(&["push", "-q", "forge", "main"])?;
        self.await_production(&commit, "v8")?;
        self.await_no_problems()?;
        self.gitea.edit(self.name, &json!({ "has_pull_requests": true }))
    }

    fn check_the_result(&self) -> Result {
        let cli = self.cluster.cli();
        let (production, previews): (Vec<_>, Vec<_>) =
            self.deployed.iter().partition(|(_, environment)| environment == "production");
        let leftovers = || {
            let files = ["pr-1", "pr-2", "pr-3"].map(|name| files_mentioning(self.cluster, name));
            [files.concat(), self.workspaces()].concat()
        };
        // The commit of the first pull request stays, because it was merged.
        let is_clean = || {
            leftovers().is_empty()
                && !previews[..2].iter().any(|(commit, _)| has_commit(self.cluster, PROJECT, commit))
        };
        wait::until("the previews to be cleaned up", DEPLOY_TIMEOUT, is_clean)
            .map_err(|error| TestError::new(format!("{error}: {:?}", leftovers())))?;
        let listing = cli.json(&["previews", "list", "-p", PROJECT])?;
        check!(
            json_list(&listing, "previews").is_empty() && json_list(&listing, "waiting").is_empty(),
            "{listing}"
        );
        wait::until("one process to be left", DEPLOY_TIMEOUT, || self.cluster.app_pids(PROJECT).len() == 1)?;

        let listing = cli.json(&["deployments", "list", "-p", PROJECT])?;
        let deployments = json_list(&listing, "deployments").iter().rev();
        let deployments = deployments.filter(|entry| entry["environment"] == "production");
        check_eq!(
            deployments.map(|entry| json_str(&entry["commit"], "hash")).collect::<Vec<_>>(),
            production.iter().map(|(commit, _)| commit.clone()).collect::<Vec<_>>(),
            "the deployments to production"
        );
        for (commit, environment) in &self.deployed {
            await_success(&self.gitea, self.name, commit, &format!("{PROJECT} ({environment})"))?;
        }
        for (number, text) in [(1, "was removed"), (2, "was removed"), (3, "previews approve 3")] {
            let mut comments = self.gitea.comments(self.name, number)?;
            let has_forged_comment = comments.iter().any(|comment| comment == FORGED_COMMENT);
            check_eq!(has_forged_comment, number == 2, "the reader's comment on {number}: {comments:?}");
            comments.retain(|comment| comment != FORGED_COMMENT);
            check!(comments.len() == 1 && comments[0].contains(text), "pull request {number}: {comments:?}");
        }
        Ok(())
    }

    /// Gitea's webhook announces a commit through an edge, and the commit does not start production.
    fn push_while_stopped(&self) -> Result {
        let (cli, edge) = (self.cluster.cli(), self.cluster.nodes[0].config.edge_addr);
        // This postpones the next regular poll by a minute.
        cli.text(&["repositories", "sync", "-p", PROJECT])?;
        let url = format!("http://{edge}/.well-known/temps-cluster/hooks/{PROJECT}");
        self.gitea.add_webhook(self.name, &url, &self.webhook_secret)?;
        cli.text(&["stop", "-p", PROJECT, "-y"])?;
        wait::until("production to stop", DEPLOY_TIMEOUT, || self.cluster.app_pids(PROJECT).is_empty())?;
        let commit = self.commit("v9")?;
        self.repository.git(&["push", "-q", "forge", "main"])?;
        let outcome = wait::find("the webhook to trigger a poll", WEBHOOK_TIMEOUT, || {
            let repository = self.cluster.repository(PROJECT);
            json_list(&repository, "commits").iter().find(|entry| entry["commit"] == commit.as_str()).cloned()
        })?;
        check!(json_str(&outcome, "not_deployed").contains("is stopped"), "{outcome}");
        check!(self.cluster.app_pids(PROJECT).is_empty(), "the commit started production");
        check_eq!(self.gitea.statuses(self.name, &commit)?, Vec::<String>::new(), "the commit's statuses");
        Ok(())
    }

    fn disconnect(&self) -> Result {
        let cli = self.cluster.cli();
        cli.text(&["repositories", "rm", "-p", PROJECT])?;
        let channels = cli.text(&["notifications", "list"])?;
        check!(!channels.contains("repository of day"), "{channels}");
        Ok(())
    }

    fn commit(&self, version: &str) -> Result<String> {
        self.repository.commit(&app(PROJECT, version)?, version)
    }

    /// Resets `branch` to `main`, and commits a version there.
    fn commit_on(&self, branch: &str, version: &str) -> Result<String> {
        self.repository.git(&["checkout", "-q", "-B", branch, "main"])?;
        self.commit(version)
    }

    fn await_production(&mut self, commit: &str, version: &str) -> Result {
        await_deployed(self.cluster, PROJECT, "branch main", commit)?;
        check_eq!(production_version(self.cluster, PROJECT)?, version, "the version in production");
        self.deployed.push((commit.to_owned(), "production".to_owned()));
        await_success(&self.gitea, self.name, commit, &format!("{PROJECT} (production)"))
    }

    fn await_preview(&mut self, number: u64, commit: &str, version: &str) -> Result {
        await_deployed(self.cluster, PROJECT, &format!("pull request {number}"), commit)?;
        self.deployed.push((commit.to_owned(), format!("pr-{number}")));
        self.await_comment(
            number,
            &format!("{} is live at http://pr-{number}-{PROJECT}.localhost", &commit[..7]),
        )?;
        self.check_preview(number, version)
    }

    fn check_preview(&self, number: u64, version: &str) -> Result {
        let edge = self.cluster.nodes[0].config.edge_addr;
        let page = open_preview(self.cluster, edge, (PROJECT, &format!("pr-{number}")), true)?;
        check_eq!(page.version(), version, "the preview of pull request {number}: {page:?}");
        Ok(())
    }

    fn await_approval_request(&self, number: u64, commit: &str) -> Result {
        self.await_comment(number, &format!("temps previews approve {number} {commit}"))
    }

    fn await_comment(&self, number: u64, text: &str) -> Result {
        let comments = || self.gitea.comments(self.name, number).unwrap_or_default();
        let find = || comments().iter().any(|comment| comment.contains(text)).then_some(());
        self.cluster
            .sync_until(PROJECT, &format!("the comment {text:?}"), find)
            .map_err(|error| TestError::new(format!("{error}\n{:?}", comments())))
    }

    fn await_no_problems(&self) -> Result {
        self.cluster.sync_until(PROJECT, "a poll without problems", || {
            let entry = self.cluster.repository(PROJECT);
            (entry["failure"].is_null() && entry["problems"] == json!([])).then_some(())
        })
    }

    /// Returns the temporary repositories of all nodes.
    fn workspaces(&self) -> Vec<PathBuf> {
        let directories =
            self.cluster.nodes.iter().filter_map(|node| fs::read_dir(node.dir().join("repositories")).ok());
        let entries = directories.flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_string_lossy().starts_with("push-"))
            .map(|entry| entry.path())
            .collect()
    }
}
