//! Collects the assets of a release from one of its instances. See `docs/design/assets.md`.
//!
//! The instance's file listing is only used to choose which URLs to request. The archive stores the responses
//! that the application gives to an anonymous client.

mod client;
mod discover;
mod links;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use temps_core::assets::name::{self, HashLikelihood};
use temps_core::assets::{ArchiveTask, MAX_FILE_BYTES, MAX_RELEASE_BYTES, MAX_RELEASE_FILES};
use temps_core::command::ArchiveResult;
use temps_core::model::InstanceId;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use self::discover::{Candidates, FRAMEWORK_DIRS};
use self::writer::ArchiveWriter;
use crate::runtime::{Asset, Runtime};
use crate::store::Store;
pub(crate) use client::AssetClient;
use client::AssetResponse;

const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const HOME_PAGE_INTERVAL: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(180);
const CONCURRENCY: usize = 4;
/// Maximum number of pages to crawl while looking for references to hashed files.
const MAX_PAGES: usize = 8;
/// Maximum number of asset links to read from one page. Links to other pages have the same limit. Files are
/// rarely missed as a result, because one link into a directory is enough to find all files in it.
const MAX_LINKS: usize = 5_000;

/// Builds the asset archive of one release.
pub(crate) struct AssetCollector {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) store: Arc<Store>,
    pub(crate) instance: InstanceId,
    pub(crate) client: AssetClient,
    pub(crate) task: ArchiveTask,
    /// Whether a linked database is failing at the moment.
    pub(crate) is_excused: Box<dyn Fn() -> bool + Send + Sync>,
}

impl AssetCollector {
    /// Collects the assets, and then records the HTTP status of the application's home page.
    pub(crate) async fn run(self) -> ArchiveResult {
        let result = self.collect_with_retries().await;
        ArchiveResult { home_status: self.home_status().await, ..result }
    }

    /// Returns the HTTP status of the home page. Retries after a 5xx response until the warm-up period is
    /// over. That period pauses while a linked database is failing. Returns `None` if a request fails.
    async fn home_status(&self) -> Option<u16> {
        let mut deadline = Instant::now() + Duration::from_millis(self.task.warm_up);
        let path = format!("{}/", self.task.path_prefix);
        loop {
            let status = self.client.fetch_status(self.upstream_path(&path)).await.ok()?;
            if (self.is_excused)() {
                deadline = deadline.max(Instant::now()) + HOME_PAGE_INTERVAL;
            }
            if !status.is_server_error() || Instant::now() >= deadline {
                return Some(status.as_u16());
            }
            sleep_until(deadline.min(Instant::now() + HOME_PAGE_INTERVAL)).await;
        }
    }

    /// Collects the assets, with retries. A failure is only recorded in the result, because a release can
    /// serve traffic without an archive.
    async fn collect_with_retries(&self) -> ArchiveResult {
        let mut attempt = 1;
        loop {
            let timed_attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, self.collect(attempt == MAX_ATTEMPTS));
            match timed_attempt.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(result) => return result,
                Err(error) if attempt == MAX_ATTEMPTS => {
                    return ArchiveResult {
                        problem: Some(error.to_string()),
                        failed: true,
                        ..ArchiveResult::default()
                    };
                }
                Err(error) => {
                    tracing::debug!(instance = %self.instance, %error, "failed to collect assets; retrying")
                }
            }
            attempt += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Makes one attempt to collect the assets. The last attempt tolerates failed requests and archives the
    /// assets that it could fetch.
    async fn collect(&self, is_last_attempt: bool) -> io::Result<ArchiveResult> {
        let mut problems = Vec::new();
        let candidates = self.discover_candidates(is_last_attempt, &mut problems).await?;
        let mut writer = ArchiveWriter::new(&self.store);
        let mut over_limit_count = 0;
        let mut private_count = 0;
        let mut failed_count = 0;
        let mut selected_files = Vec::new();
        let mut total_bytes = 0;
        for (path, size) in spawn_blocking(|| candidates.into_priority_order()).await? {
            if size <= MAX_FILE_BYTES
                && total_bytes + size <= MAX_RELEASE_BYTES
                && selected_files.len() < MAX_RELEASE_FILES
            {
                total_bytes += size;
                selected_files.push((path, size));
            } else {
                over_limit_count += 1;
            }
        }
        let requests = selected_files.into_iter().map(|(path, size)| async move {
            let response = self.client.fetch_asset(&path, size).await;
            (path, response)
        });
        let mut responses = futures_util::stream::iter(requests).buffered(CONCURRENCY);
        while let Some((path, response)) = responses.next().await {
            match response {
                Ok(AssetResponse::Public { headers, body }) => writer.add(path, headers, &body).await?,
                Ok(AssetResponse::Private) => private_count += 1,
                Ok(AssetResponse::NotServed) => {}
                Err(_) if is_last_attempt => failed_count += 1,
                Err(error) => return Err(error),
            }
        }
        let max_file_mib = MAX_FILE_BYTES >> 20;
        let max_release_mib = MAX_RELEASE_BYTES >> 20;
        for (count, reason) in [
            (
                over_limit_count,
                format!(
                    "a file is limited to {max_file_mib} MiB, and a release to {max_release_mib} MiB and {MAX_RELEASE_FILES} files"
                ),
            ),
            (private_count, "the responses set a cookie or forbid shared caching".to_owned()),
            (failed_count, "the requests failed".to_owned()),
        ] {
            problems.extend((count > 0).then(|| format!("{count} asset(s) left out: {reason}")));
        }
        for (directory, url) in &self.task.directories {
            if !writer.has_assets_under(self.upstream_path(url)) {
                problems.push(format!("the application does not serve any of the files in `{directory}` under the URL `{url}` (check `directories` in the `[assets]` section of temps.toml)"));
            }
        }
        let stored_archive = writer.finish().await?;
        Ok(ArchiveResult {
            stored: stored_archive,
            problem: (!problems.is_empty()).then(|| problems.join("; ")),
            ..ArchiveResult::default()
        })
    }

    async fn discover_candidates(
        &self,
        is_last_attempt: bool,
        problems: &mut Vec<String>,
    ) -> io::Result<Candidates> {
        let links = self.crawl_links().await;
        let paths = Arc::new(links.all_paths);
        let add = |mut candidates: Candidates, url: Option<String>, files: Vec<Asset>| {
            let paths = Arc::clone(&paths);
            spawn_blocking(move || {
                candidates.add(url.as_deref(), &files, &paths);
                candidates
            })
        };
        let mut candidates = Candidates::default();
        for (directory, url) in &self.task.directories {
            let files = self.runtime.assets(self.instance, Some(directory)).await?;
            candidates.add_configured_files(self.upstream_path(url), &files);
        }
        for (directory, url) in FRAMEWORK_DIRS {
            let files = self.runtime.assets(self.instance, Some(directory)).await?;
            let prefix = if self.task.strip_prefix { "" } else { &self.task.path_prefix };
            candidates = add(candidates, Some(format!("{prefix}{url}")), files).await?;
        }
        // Listing the whole container takes seconds, so do it only if a linked file has not been found yet.
        if !candidates.is_incomplete() && links.same_host_paths.iter().any(|link| !candidates.contains(link))
        {
            candidates = add(candidates, None, self.runtime.assets(self.instance, None).await?).await?;
        }
        if candidates.is_incomplete() {
            problems.push("the search for assets stopped at its limit; name their directories in the `[assets]` section of temps.toml".to_owned());
        }
        match links.error.filter(|_| candidates.is_empty()) {
            Some(error) if is_last_attempt => problems.push(format!("the home page cannot be read: {error}")),
            Some(error) => return Err(error),
            None => {}
        }
        Ok(candidates)
    }

    /// Crawls the application, starting at its home page, until a page references hashed files. Returns those
    /// references.
    async fn crawl_links(&self) -> AssetLinks {
        let mut pages = vec![format!("{}/", self.task.path_prefix)];
        let mut links = AssetLinks::default();
        let mut next_index = 0;
        while let Some(page) = pages.get(next_index).filter(|_| links.all_paths.is_empty()).cloned() {
            next_index += 1;
            let response = match self.client.fetch_page(self.upstream_path(&page)).await {
                Ok(response) => response,
                Err(error) if next_index == 1 => return AssetLinks { error: Some(error), ..links },
                Err(_) => continue,
            };
            let host = &self.client.host;
            for link in links::asset_urls(&response.html)
                .take(MAX_LINKS)
                .filter_map(|link| links::resolve_url(link, &page, host))
            {
                if name::hash_likelihood(&link.path) > HashLikelihood::No {
                    let path = self.upstream_path(&link.path).to_owned();
                    links.same_host_paths.extend(link.is_same_host.then(|| path.clone()));
                    links.all_paths.insert(path);
                }
            }
            let target_urls = response
                .location
                .as_deref()
                .into_iter()
                .chain(links::page_urls(&response.html).take(MAX_LINKS));
            for link in target_urls.filter_map(|link| links::resolve_url(link, &page, host)) {
                let is_internal = link.is_same_host && link.path.starts_with(&self.task.path_prefix);
                if is_internal && pages.len() < MAX_PAGES && !pages.contains(&link.path) {
                    pages.push(link.path);
                }
            }
        }
        links
    }

    /// Converts a public URL path to the path that the application receives.
    fn upstream_path<'a>(&self, path: &'a str) -> &'a str {
        let rest = path.strip_prefix(&self.task.path_prefix).filter(|rest| rest.starts_with('/'));
        rest.filter(|_| self.task.strip_prefix).unwrap_or(path)
    }
}

/// URL paths of the hashed files referenced by crawled pages.
#[derive(Debug, Default)]
struct AssetLinks {
    /// Includes paths on other hosts, which may be a CDN in front of this application.
    all_paths: BTreeSet<String>,
    same_host_paths: BTreeSet<String>,
    /// The error from fetching the home page, if any.
    error: Option<io::Error>,
}

#[cfg(test)]
mod tests {
    use temps_core::model::Protocol;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::testing::fakes::FakeRuntime;

    #[tokio::test]
    async fn home_page_is_checked_again_after_a_failover() {
        for (is_excused, expected) in [(false, 500), (true, 200)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move {
                for status in [500, 200] {
                    let mut head = BufReader::new(listener.accept().await.unwrap().0).lines();
                    while !head.next_line().await.unwrap().unwrap().is_empty() {}
                    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                    head.get_mut().write_all(response.as_bytes()).await.unwrap();
                }
            });
            let directory = tempfile::tempdir().unwrap();
            let collector = AssetCollector {
                runtime: FakeRuntime::new(),
                store: Arc::new(Store::open(directory.path().to_owned()).unwrap()),
                instance: InstanceId(1),
                client: AssetClient { address, host: "shop".to_owned(), protocol: Protocol::Http1 },
                task: ArchiveTask::default(),
                is_excused: Box::new(move || is_excused),
            };
            assert_eq!(collector.home_status().await, Some(expected));
        }
    }
}
