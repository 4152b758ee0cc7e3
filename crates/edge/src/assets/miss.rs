//! What happens when a release does not have a file: an archive serves it, another release does, or it is counted as missed.

use std::rc::Rc;
use std::time::Duration;

use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_TYPE, EXPIRES, HeaderMap, HeaderName, HeaderValue, REFERER,
};
use http::{Method, Response, StatusCode};
use percent_encoding::percent_decode_str;
use temps_core::assets::name::{self, Hashed, Kind};
use temps_core::model::ReleaseId;
use tokio::time::Instant;

use crate::assets::archive::Archive;
use crate::assets::body::FileBody;
use crate::assets::recent::Visit;
use crate::client::search::{Found, Search};
use crate::process::counters::Account;
use crate::process::worker::{Chosen, Worker};
use crate::routing::access::Visitor;
use crate::upstream::call::Call;

const DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// How long a request waits for an archive that this node is still fetching, as after it has joined.
const ARCHIVE_WAIT: Duration = Duration::from_secs(3);
const ARCHIVE_POLL: Duration = Duration::from_millis(50);

/// A request whose response is a miss.
pub(crate) struct Miss<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) account: &'a Account,
    pub(crate) visitor: &'a Visitor<'a>,
    /// Host and path as the client sent them.
    pub(crate) route: (&'a str, &'a str),
}

/// What the client gets for a miss.
pub(crate) enum Recovery {
    Archived(HeaderMap, FileBody),
    /// The response of another release, or else the miss itself.
    Upstream(Box<Found>),
}

/// Whether a response is 404, or a page in place of an asset, which is how single-page applications say 404.
pub(crate) fn is_miss<B>(call: &Call, response: &Response<B>) -> bool {
    let is_missing = match response.status() {
        StatusCode::NOT_FOUND => true,
        StatusCode::OK => {
            name::kind(call.path_only()).is_some()
                && is_html(response.headers().get(CONTENT_TYPE))
                && !is_html(call.headers.get(ACCEPT))
        }
        _ => false,
    };
    is_missing && call.is_read()
}

/// Remembers that a release served a URL.
pub(crate) fn note_served(worker: &Worker, account: &Account, host: &str, call: &Call, found: &Found) {
    if matches!(found.response.status(), StatusCode::OK | StatusCode::NOT_MODIFIED)
        && let Some(visit) = visit(worker, host, call, found)
    {
        account.recent().served(visit);
    }
}

fn visit<'a>(worker: &Worker, host: &'a str, call: &'a Call, found: &Found) -> Option<Visit<'a>> {
    let release = found.release.filter(|_| call.method() == Method::GET)?;
    Some(Visit { host, target: call.path(), headers: &call.headers, release, minute: worker.minute() })
}

impl Miss<'_> {
    pub(crate) async fn recover(self, call: &mut Call, mut found: Found) -> Recovery {
        let path = percent_decode_str(call.path_only()).decode_utf8_lossy().into_owned();
        let kind = name::kind(&path);
        let hashed = kind.map_or(Hashed::No, |_| name::hashed(&path));
        let is_asset = is_asset(kind, hashed, &call.headers);
        let (host, route_path) = self.route;
        let route = self.worker.route(host, route_path, |route| (route.archives.clone(), route.is_mixed()));
        let (archives, is_mixed) = route.unwrap_or_default();
        let archives = if kind.is_some() { &archives[..] } else { &[] };

        // A release that refuses one of its own files is broken or means it. An archive must hide neither.
        let own = archives.iter().find(|archive| Some(archive.release) == found.release);
        let is_own = match own {
            Some(own) => own.contains(&path).await,
            None => false,
        };
        if !is_own && let Some((headers, body)) = from_archives(archives, &path, hashed).await {
            self.account.asset_recovered();
            return Recovery::Archived(headers, body);
        }

        let lost =
            visit(self.worker, host, call, &found).filter(|visit| self.account.recent().not_found(*visit));
        let was_served = lost.is_some();
        // Hashed files are expected to change their names.
        if let Some(visit) = lost.filter(|_| is_own || hashed == Hashed::No) {
            self.account.lose(visit);
        }
        if !is_asset {
            if was_served {
                self.account.page_missed();
            }
            return Recovery::Upstream(Box::new(found));
        }
        if let Some(release) = found.release.filter(|_| is_mixed)
            && let Some(other) = self.ask_others(call, release).await
        {
            self.account.asset_recovered();
            return Recovery::Upstream(Box::new(other));
        }
        // Browsers and scanners ask for icons and scripts that never existed. Those are nobody's error.
        let is_for_page = call.headers.contains_key(REFERER) || call.headers.contains_key(DESTINATION);
        if was_served || is_for_page && hashed == Hashed::Yes && kind == Some(Kind::Code) {
            self.account.asset_missed();
        }
        if is_mixed || hashed > Hashed::No {
            let headers = found.response.headers_mut();
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            headers.remove(EXPIRES);
        }
        Recovery::Upstream(Box::new(found))
    }

    /// Asks each other release that has a share of the traffic and admits this client.
    async fn ask_others(&self, call: &mut Call, release: ReleaseId) -> Option<Found> {
        let mut search = Search::default();
        search.tried.leaving.push(release);
        while !search.over {
            let chosen =
                self.worker.choose_other(self.route, (&call.headers, self.visitor), &mut search.tried);
            let found = match chosen? {
                Chosen::Local(_, lease) => search.at_instance(self.worker, lease, call).await,
                Chosen::Remote(_, forward) => search.at_peer(self.worker, forward, call).await,
                Chosen::NotReady
                | Chosen::Unknown
                | Chosen::Denied(_)
                | Chosen::Maintenance(_)
                | Chosen::Nobody(_) => return None,
            };
            let Some(found) = found else { continue };
            let status = found.response.status();
            let is_page = is_html(found.response.headers().get(CONTENT_TYPE));
            if status.is_success() && !is_page || status == StatusCode::NOT_MODIFIED {
                return Some(found);
            }
            search.tried.leaving.push(found.release?);
        }
        None
    }
}

async fn from_archives(archives: &[Archive], path: &str, hashed: Hashed) -> Option<(HeaderMap, FileBody)> {
    let until = Instant::now() + ARCHIVE_WAIT;
    loop {
        for archive in archives {
            if let Some(asset) = archive.open(path).await {
                return Some(asset);
            }
        }
        if hashed == Hashed::No || Instant::now() >= until || !archives.iter().any(Archive::is_expected) {
            return None;
        }
        tokio::time::sleep(ARCHIVE_POLL).await;
    }
}

/// Whether a request is for a script, style, font or image. The 404 of a page or an API may be the very change that is being
/// deployed.
fn is_asset(kind: Option<Kind>, hashed: Hashed, headers: &HeaderMap) -> bool {
    match is_subresource(headers) {
        Some(true) => true,
        // `fetch()` loads WebAssembly and prefetches chunks.
        Some(false) => kind.is_some() && hashed == Hashed::Yes,
        None => kind.is_some_and(|kind| kind != Kind::Data),
    }
}

/// Whether a browser loads a script, style, font or image. It says so only to secure origins.
pub(super) fn is_subresource(headers: &HeaderMap) -> Option<bool> {
    let destination = headers.get(DESTINATION)?.as_bytes();
    Some(matches!(destination, b"script" | b"style" | b"font" | b"image" | b"worker" | b"sharedworker"))
}

pub(super) fn is_html(value: Option<&HeaderValue>) -> bool {
    let start = value.and_then(|value| value.as_bytes().get(..9));
    start.is_some_and(|start| start.eq_ignore_ascii_case(b"text/html"))
}
