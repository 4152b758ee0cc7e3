//! Handles requests for files that a release lacks: serves them from an archive or another release, or counts
//! them as misses.

use std::rc::Rc;
use std::time::Duration;

use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_TYPE, EXPIRES, HeaderMap, HeaderName, HeaderValue, REFERER,
};
use http::{Method, Response, StatusCode};
use percent_encoding::percent_decode_str;
use temps_core::assets::name::{self, HashLikelihood, Kind};
use temps_core::model::ReleaseId;
use tokio::time::Instant;

use crate::assets::archive::Archive;
use crate::assets::body::FileBody;
use crate::assets::recent::{Pace, ServedRequest};
use crate::client::attempts::{Attempts, UpstreamResponse};
use crate::counters::CounterHandle;
use crate::routing::access::Requester;
use crate::routing::lookup::RouteLookup;
use crate::upstream::call::Call;
use crate::worker::{RouteDecision, Worker};

const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// How long a request waits for an archive that this node is still fetching, for example just after joining
/// the cluster.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3);
const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request for a file that the chosen release does not have.
pub(crate) struct AssetMiss<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) counters: &'a CounterHandle,
    pub(crate) requester: &'a Requester<'a>,
    pub(crate) lookup: &'a RouteLookup<'a>,
}

/// Result of trying to recover from a miss.
pub(crate) enum Recovery {
    Archived(HeaderMap, FileBody),
    /// The response of another release, or the original response if recovery failed.
    Upstream(Box<UpstreamResponse>),
}

/// Whether the response means that the file is missing: a 404, or an HTML page instead of an asset, as
/// single-page applications send for unknown paths.
pub(crate) fn is_file_missing<B>(call: &Call, response: &Response<B>) -> bool {
    let is_missing = match response.status() {
        StatusCode::NOT_FOUND => true,
        StatusCode::OK => {
            name::kind(call.path_only()).is_some()
                && is_html(response.headers().get(CONTENT_TYPE))
                && !is_html(call.headers.get(ACCEPT))
        }
        _ => false,
    };
    is_missing && call.is_plain_read()
}

/// Records that a release served a URL successfully.
pub(crate) fn record_served(
    worker: &Worker,
    counters: &CounterHandle,
    host: &str,
    call: &Call,
    (upstream, pace): (&UpstreamResponse, Pace),
) {
    if matches!(upstream.response.status(), StatusCode::OK | StatusCode::NOT_MODIFIED)
        && let Some(visit) = to_visit(worker, host, call, upstream)
    {
        counters.recent_urls().record_served(visit, pace);
    }
}

fn to_visit<'a>(
    worker: &Worker,
    host: &'a str,
    call: &'a Call,
    upstream: &UpstreamResponse,
) -> Option<ServedRequest<'a>> {
    let release = upstream.release.filter(|_| call.method() == Method::GET)?;
    Some(ServedRequest {
        host,
        target: call.path(),
        headers: &call.headers,
        release,
        minute: worker.current_minute(),
    })
}

impl AssetMiss<'_> {
    pub(crate) async fn recover(self, call: &mut Call, mut upstream: UpstreamResponse) -> Recovery {
        let path = percent_decode_str(call.path_only()).decode_utf8_lossy().into_owned();
        let kind = name::kind(&path);
        let hash_likelihood = kind.map_or(HashLikelihood::No, |_| name::hash_likelihood(&path));
        let is_asset = is_asset(kind, hash_likelihood, &call.headers);
        let route = self
            .worker
            .with_route(self.lookup, |route| (route.archives.clone(), route.has_multiple_releases()));
        let (archives, has_multiple_releases) = route.unwrap_or_default();
        let archives = if kind.is_some() { &archives[..] } else { &[] };

        // A 404 for a file in the release's own archive is either a bug or deliberate. Do not hide it by
        // serving the archived copy.
        let release_archive = archives.iter().find(|archive| Some(archive.release) == upstream.release);
        let is_in_release = match release_archive {
            Some(release_archive) => release_archive.contains(&path).await,
            None => false,
        };
        if !is_in_release
            && let Some((headers, body)) = open_from_archives(archives, &path, hash_likelihood).await
        {
            self.counters.record_asset_recovered();
            return Recovery::Archived(headers, body);
        }

        let regression = to_visit(self.worker, self.lookup.host, call, &upstream)
            .filter(|visit| self.counters.recent_urls().record_not_found(*visit));
        let was_served = regression.is_some();
        // Hashed file names are expected to change between releases.
        if let Some(visit) = regression.filter(|_| is_in_release || hash_likelihood == HashLikelihood::No) {
            self.counters.count_regression(visit);
        }
        if !is_asset {
            if was_served {
                self.counters.record_page_missed();
            }
            return Recovery::Upstream(Box::new(upstream));
        }
        if let Some(release) = upstream.release.filter(|_| has_multiple_releases)
            && let Some(other_response) = self.try_other_releases(call, release).await
        {
            self.counters.record_asset_recovered();
            return Recovery::Upstream(Box::new(other_response));
        }
        // Browsers and scanners request icons and scripts that never existed. These do not count as errors.
        let is_for_page = call.headers.contains_key(REFERER) || call.headers.contains_key(SEC_FETCH_DEST);
        if was_served || is_for_page && hash_likelihood == HashLikelihood::Yes && kind == Some(Kind::Code) {
            self.counters.record_asset_missed();
        }
        if has_multiple_releases || hash_likelihood > HashLikelihood::No {
            let headers = upstream.response.headers_mut();
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            headers.remove(EXPIRES);
        }
        Recovery::Upstream(Box::new(upstream))
    }

    /// Retries the request on each other release that receives traffic and that this client may access.
    async fn try_other_releases(&self, call: &mut Call, release: ReleaseId) -> Option<UpstreamResponse> {
        let mut attempts = Attempts::default();
        attempts.tried_targets.releases.push(release);
        while !attempts.is_final {
            let decision = self.worker.choose_other_release(
                self.lookup,
                (&call.headers, self.requester),
                &mut attempts.tried_targets,
            );
            let upstream = match decision? {
                RouteDecision::Local(_, lease) => attempts.try_instance(self.worker, lease, call).await,
                RouteDecision::Remote(_, forward) => attempts.try_peer(self.worker, forward, call).await,
                RouteDecision::NotReady
                | RouteDecision::NoRoute
                | RouteDecision::Denied(_)
                | RouteDecision::Maintenance(_)
                | RouteDecision::Unavailable(_) => return None,
            };
            let Some(upstream) = upstream else { continue };
            let status = upstream.response.status();
            let is_page = is_html(upstream.response.headers().get(CONTENT_TYPE));
            if status.is_success() && !is_page || status == StatusCode::NOT_MODIFIED {
                return Some(upstream);
            }
            attempts.tried_targets.releases.push(upstream.release?);
        }
        None
    }
}

async fn open_from_archives(
    archives: &[Archive],
    path: &str,
    hash_likelihood: HashLikelihood,
) -> Option<(HeaderMap, FileBody)> {
    let deadline = Instant::now() + ARCHIVE_TIMEOUT;
    loop {
        for archive in archives {
            if let Some(asset) = archive.open(path).await {
                return Some(asset);
            }
        }
        if hash_likelihood == HashLikelihood::No
            || Instant::now() >= deadline
            || !archives.iter().any(Archive::is_fetch_pending)
        {
            return None;
        }
        tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
    }
}

/// Whether a request is for a script, style, font or image. Pages and APIs are excluded, because their 404
/// may be an intended part of the deployment.
fn is_asset(kind: Option<Kind>, hash_likelihood: HashLikelihood, headers: &HeaderMap) -> bool {
    match is_subresource(headers) {
        Some(true) => true,
        // `fetch()` also counts for hashed files, because pages use it to load WebAssembly and prefetch
        // chunks.
        Some(false) => kind.is_some() && hash_likelihood == HashLikelihood::Yes,
        None => kind.is_some_and(|kind| kind != Kind::Data),
    }
}

/// Whether `Sec-Fetch-Dest` names a script, style, font or image. `None` without the header, which browsers
/// send only to secure origins.
pub(super) fn is_subresource(headers: &HeaderMap) -> Option<bool> {
    let destination = headers.get(SEC_FETCH_DEST)?.as_bytes();
    Some(matches!(destination, b"script" | b"style" | b"font" | b"image" | b"worker" | b"sharedworker"))
}

pub(super) fn is_html(value: Option<&HeaderValue>) -> bool {
    let prefix = value.and_then(|value| value.as_bytes().get(..9));
    prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"text/html"))
}
