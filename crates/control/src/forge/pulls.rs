//! Lists open pull requests, and says whether the absence of one proves that it is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::HeaderValue;
use serde_json::Value;
use temps_core::model::{Forge, PullRequest, Repository};

use super::{ForgeClient, ForgeError};

const PAGE_SIZE: usize = 50;
/// A server can be configured to return smaller pages than requested.
const MAX_PAGES: usize = 50;
/// Branches are deployed after the listing, so a slow API must not delay them for long.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct PullListing {
    /// Pull requests that are known to be open, by number.
    pub(crate) open: BTreeMap<u64, PullRequest>,
    /// Clone URLs of their forks, where the forge lists them.
    pub(crate) fork_urls: BTreeMap<u64, String>,
    /// Whether the listing stopped at a limit before its last page.
    pub(crate) is_truncated: bool,
    /// Why the listing failed. If it did, any pull request may still be open.
    pub(crate) error: Option<String>,
}

impl PullListing {
    fn add(&mut self, ListedPull { number, pull, fork_url }: ListedPull) {
        self.open.insert(number, pull);
        self.fork_urls.extend(fork_url.map(|url| (number, url)));
    }
}

#[derive(Clone)]
struct ListedPull {
    number: u64,
    pull: PullRequest,
    fork_url: Option<String>,
}

impl ListedPull {
    fn parse(forge: Forge, item: &Value) -> Result<Self, ForgeError> {
        let (number, pull) = parse_pull_request(forge, item).ok_or_else(invalid_pull)?;
        let fork_url = item["head"]["repo"]["clone_url"].as_str().filter(|_| pull.fork).map(str::to_owned);
        Ok(Self { number, pull, fork_url })
    }
}

/// The pages of the last listing, by URL. GitHub does not count a request for an unchanged page.
pub(super) type PageCache = BTreeMap<String, PullPage>;

#[derive(Clone)]
pub(super) struct PullPage {
    pulls: Vec<ListedPull>,
    next: Option<String>,
    etag: Option<HeaderValue>,
}

impl ForgeClient {
    /// Lists open pull requests, newest first. Unless the listing has an error, each number in `with_preview`
    /// that it lacks is closed.
    pub(crate) async fn pull_requests(&self, with_preview: &BTreeSet<u64>) -> PullListing {
        let mut listing = PullListing::default();
        if self.forge.has_pull_requests() {
            let result = tokio::time::timeout(LISTING_TIMEOUT, self.list(with_preview, &mut listing)).await;
            let result = result.unwrap_or_else(|_| Err(ForgeError::temporary("the listing timed out")));
            listing.error = result.err().map(|error| error.reason);
        }
        listing
    }

    pub(super) fn pulls_url(&self) -> String {
        let collection = match self.forge {
            Forge::Gitlab => "merge_requests",
            Forge::Bitbucket => "pullrequests",
            Forge::Github | Forge::Forgejo | Forge::Git => "pulls",
        };
        format!("{}/{collection}", self.address.repository)
    }

    async fn list(&self, with_preview: &BTreeSet<u64>, listing: &mut PullListing) -> Result<(), ForgeError> {
        let query = match self.forge {
            Forge::Gitlab => "state=opened&per_page",
            Forge::Bitbucket => "state=OPEN&pagelen",
            Forge::Forgejo => "state=open&limit",
            Forge::Github | Forge::Git => "state=open&per_page",
        };
        let first_page = format!("{}?{query}={PAGE_SIZE}", self.pulls_url());
        let mut next = Some(first_page.clone());
        let mut cache = self.pull_pages.lock().await;
        let mut pages = Vec::new();
        while let Some(url) = next {
            if pages.len() == MAX_PAGES || listing.open.len() >= Repository::MAX_PULL_REQUESTS {
                listing.is_truncated = true;
                break;
            }
            let page = match self.pull_page(&url, cache.get(&url)).await {
                Err(error) if error.is_refusal() && pages.is_empty() => {
                    return match self.has_pulls_disabled().await {
                        false => Err(error),
                        true if with_preview.is_empty() => Ok(()),
                        // The setting closes no pull request, and somebody may undo it.
                        true => Err(ForgeError::temporary(
                            "they are switched off at the forge, so their previews stay until they expire; switch them on, or remove the previews",
                        )),
                    };
                }
                result => result?,
            };
            for pull in &page.pulls {
                listing.add(pull.clone());
            }
            next = page.next.clone();
            pages.push((url, page));
        }
        *cache = pages.into_iter().collect();
        // Absence is no proof: pages shift when a pull request is closed, and a gateway can drop `Link`.
        let unlisted: Vec<u64> =
            with_preview.iter().copied().filter(|n| !listing.open.contains_key(n)).collect();
        for number in unlisted {
            if let Some(pull) = self.open_pull(number, &first_page).await? {
                listing.add(pull);
            }
        }
        Ok(())
    }

    async fn pull_page(&self, url: &str, cached: Option<&PullPage>) -> Result<PullPage, ForgeError> {
        let Some(page) = self.page_if_changed(url, cached.and_then(|page| page.etag.as_ref())).await? else {
            return cached.cloned().ok_or_else(invalid_pull);
        };
        let pulls = page.items.iter().map(|item| ListedPull::parse(self.forge, item));
        let pulls: Vec<_> = pulls.collect::<Result<_, _>>()?;
        // A full last page can get a successor without changing its ETag.
        let etag = page.etag.filter(|_| page.next.is_some() || pulls.len() < PAGE_SIZE);
        Ok(PullPage { pulls, next: page.next, etag })
    }

    /// Returns the pull request, unless it is closed or deleted.
    async fn open_pull(&self, number: u64, first_page: &str) -> Result<Option<ListedPull>, ForgeError> {
        let item = match self.get(&format!("{}/{number}", self.pulls_url())).await {
            // A token that has lost its access since the listing also gets 404.
            Err(error) if error.is_not_found() => {
                return self.pull_page(first_page, None).await.map(|_| None);
            }
            result => result?,
        };
        match item["state"].as_str() {
            Some("closed" | "merged" | "MERGED" | "DECLINED" | "SUPERSEDED") => Ok(None),
            _ => ListedPull::parse(self.forge, &item).map(Some),
        }
    }

    /// A repository without pull requests refuses the listing just like one that the token cannot access.
    async fn has_pulls_disabled(&self) -> bool {
        let Ok(repository) = self.get(&self.address.repository).await else { return false };
        match self.forge {
            Forge::Gitlab => repository["merge_requests_access_level"] == "disabled",
            Forge::Forgejo if repository["mirror"] == true || repository["empty"] == true => true,
            Forge::Github | Forge::Forgejo => repository["has_pull_requests"] == false,
            Forge::Bitbucket | Forge::Git => false,
        }
    }
}

fn invalid_pull() -> ForgeError {
    ForgeError::temporary("the response is not a pull request; check the forge type and the API address")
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
