//! The dashboard: pages made on the server from what the API answers, to somebody who has signed in.
//!
//! Every page works without scripts. With them, [`live`] says that something has changed, and the page is fetched anew;
//! so a page never shows what the API would not. Nothing that an application or a stranger wrote is anything but text:
//! templates escape it, and the policy allows no script and no style but ours.

mod ask;
mod availability;
mod canvas;
mod command;
mod deployments;
mod environment;
mod frame;
mod home;
mod image;
mod lists;
mod live;
mod lives;
mod logs;
mod machines;
mod outcome;
mod plot;
mod projects;
mod record;
mod rollout;
mod sign;
mod sorry;
mod tabs;
mod traffic_lanes;
mod usage_lanes;
mod visitor;
mod words;

use std::sync::LazyLock;

use askama::Template;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERER};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use crate::context::ApiContext;
use sorry::{Again, Sorry};
use visitor::Sent;

#[derive(rust_embed::RustEmbed)]
#[folder = "assets/"]
struct Assets;

/// The one script that is in a page itself: it asks again for files that did not arrive.
const AGAIN: &str = include_str!("../../assets/again.js");
/// What a page may do, but for the nodes that it may ask.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let again = BASE64_STANDARD.encode(Sha256::digest(AGAIN));
    format!(
        "default-src 'none'; script-src 'self' 'sha256-{again}'; style-src 'self'; img-src 'self' data:; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'; connect-src 'self'"
    )
});

/// Where a page hears what changes.
const LIVE: &str = "/live";

/// A page, or why there is none.
type Page = Result<Response, Sorry>;

/// Everything that people look at.
pub(crate) fn routes(context: &ApiContext) -> Router<ApiContext> {
    Router::new()
        .route("/", get(home::home))
        .route("/deploy", get(image::form))
        .route("/projects", post(projects::create))
        .route("/projects/{project}", get(environment::first))
        .route("/projects/{project}/{environment}", get(environment::overview))
        .route("/projects/{project}/{environment}/deployments", get(deployments::of_environment))
        .route("/projects/{project}/{environment}/logs", get(logs::of_environment))
        .route("/projects/{project}/{environment}/{action}", get(environment::tab).post(projects::act))
        .route("/deployments", get(deployments::list).post(image::deploy))
        .route("/deployments/{number}", get(deployments::one))
        .route("/deployments/{number}/log", get(logs::of_build))
        .route("/deployments/{number}/{action}", post(deployments::act))
        .route("/instances/{number}", get(deployments::why))
        .route("/nodes", get(machines::list))
        .route("/addresses", get(availability::addresses).post(availability::change_addresses))
        .route("/doctor", get(availability::doctor))
        .route("/cluster", get(machines::cluster))
        .route("/nodes/join", post(machines::join))
        .route("/backup", get(machines::backup))
        .route("/backups", post(machines::change_backups))
        .route("/registries", post(machines::change_registries))
        .route("/certificate-authority", post(machines::rotate_ca))
        .route("/nodes/{node}", get(machines::one))
        .route("/nodes/{node}/{action}", post(machines::act))
        .route("/domains", get(lists::domains))
        .route("/domains/{action}", post(lists::change_domains))
        .route("/previews", get(lists::previews))
        .route("/previews/{action}", post(lists::change_previews))
        .route("/notifications", get(lists::notifications))
        .route("/notifications/{action}", post(lists::change_notifications))
        .route("/access", get(lists::access))
        .route("/access/{action}", post(lists::change_access))
        .route("/audit", get(lists::audit))
        .route("/sign-in", get(sign::form).post(sign::sign_in))
        .route("/sign-out", post(sign::sign_out))
        .route("/code", get(sign::code_form).post(sign::redeem))
        .route(LIVE, get(live::live))
        .route("/health", get(|| async { "ok\n" }))
        .route("/static/{file}", get(asset))
        .layer(axum::middleware::from_fn_with_state(context.clone(), guarded))
}

/// What a browser asks for and nobody has is told in a page, and not as an answer of gRPC, which it would download.
pub(crate) async fn or_missing(request: Request, next: Next) -> Response {
    let wants_page =
        request.headers().get(ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"));
    let path = request.uri().path().to_owned();
    let response = next.run(request).await;
    let kind = response.headers().get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if !wants_page || !kind.starts_with(b"application/grpc") {
        return response;
    }
    let mut page = Sorry(Status::not_found(format!("there is no page {path}"))).page("/");
    let policy = HeaderValue::from_static("default-src 'none'; style-src 'self'; img-src 'self'");
    page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    page
}

async fn asset(Path(file): Path<String>) -> Response {
    let Some(found) = Assets::get(&file) else { return StatusCode::NOT_FOUND.into_response() };
    let kind = match file.rsplit('.').next() {
        Some("svg") => "image/svg+xml",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "application/octet-stream",
    };
    ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-cache")], found.data).into_response()
}

fn show(page: &impl Template) -> Page {
    let text = page.render().map_err(|why| Status::internal(why.to_string()))?;
    Ok(Html(text).into_response())
}

/// The page from which somebody came, as far as that is known; the first one otherwise. It stays on this node.
fn back(headers: &HeaderMap) -> String {
    let from = headers.get(REFERER).and_then(|from| from.to_str().ok()?.parse::<Uri>().ok());
    let path = from.and_then(|from| Some(from.path_and_query()?.as_str().to_owned()));
    path.map_or_else(|| "/".to_owned(), |path| visitor::inside(&path).to_owned())
}

/// What no page may do, whatever is in it. A page asks other nodes whether they answer, and nobody else; where those are
/// is told to who has signed in.
async fn guarded(State(context): State<ApiContext>, mut request: Request, next: Next) -> Response {
    let is_read = request.method() == Method::GET;
    let back = back(request.headers());
    let is_door = matches!(request.uri().path(), "/sign-in" | "/code" | "/health");
    let (path, sent) = (request.uri().path().to_owned(), Sent::default());
    request.extensions_mut().insert(sent.clone());
    let mut response = next.run(request).await;
    if let Some(sorry) = response.extensions().get::<Sorry>() {
        let is_missing = matches!(sorry.0.code(), Code::NotFound | Code::PermissionDenied);
        response = if is_read && is_missing && !context.at_hand().await.fresh {
            // It may be there by now where there is a quorum.
            let why = format!("no quorum, so this node may have outdated data: {}", sorry.0.message());
            Sorry(Status::unavailable(why)).page(&back)
        } else {
            let key = || format!("{:032x}", rand::random::<u128>());
            let again = sent.fields().filter(|fields| fields.is_typed());
            sorry.page_with(&back, again.map(|fields| Again { path: &path, fields, key: key() }))
        };
    }
    let mut policy = POLICY.clone();
    let is_page =
        response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    if is_page && !is_door && response.status() == StatusCode::OK {
        for origin in frame::origins(&context) {
            policy.push(' ');
            policy.push_str(&origin);
        }
    }
    let is_away = response.status() == StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    let policy = HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    for (name, value) in [
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
    ] {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    if is_page && is_read && is_away {
        // An election is over soon.
        headers.insert(HeaderName::from_static("refresh"), HeaderValue::from_static("3"));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Assets;

    /// The colours of the sheet by name: light ones, or dark ones in their place.
    fn colours(sheet: &str, dark: bool) -> BTreeMap<&str, [f64; 3]> {
        let blocks = sheet.split(":root {").skip(1).take(if dark { 2 } else { 1 });
        let lines = blocks.flat_map(|block| block.split('}').next().unwrap_or_default().lines());
        let named = lines.filter_map(|line| {
            let (name, value) = line.trim().strip_prefix("--")?.split_once(": #")?;
            let value = u32::from_str_radix(value.trim_end_matches(';'), 16).ok()?;
            Some((name, [16, 8, 0].map(|shift| f64::from(value >> shift & 0xff) / 255.0)))
        });
        named.collect()
    }

    /// Relative luminance, WCAG 2.2.
    fn luminance(colour: [f64; 3]) -> f64 {
        let [red, green, blue] =
            colour.map(|c| if c <= 0.040_45 { c / 12.92 } else { ((c + 0.055) / 1.055).powf(2.4) });
        0.2126 * red + 0.7152 * green + 0.0722 * blue
    }

    #[test]
    fn text_can_be_read_on_its_ground() {
        let sheet = Assets::get("app.css").unwrap().data;
        let sheet = std::str::from_utf8(&sheet).unwrap();
        for dark in [false, true] {
            let colours = colours(sheet, dark);
            let check = |front: &str, ground: &str, least: f64| {
                let [a, b] = [front, ground].map(|name| luminance(colours[name]) + 0.05);
                let contrast = a.max(b) / a.min(b);
                assert!(contrast >= least, "{front} on {ground} has {contrast:.2}, dark: {dark}");
            };
            for ground in ["ground", "card"] {
                for text in ["ink", "soft", "new", "bad", "warn", "good"] {
                    check(text, ground, 4.5);
                }
            }
            for (text, ground) in [
                ("card", "ink"),
                ("soft", "well"),
                ("ink", "old-soft"),
                ("ink", "new-area"),
                ("ink", "bad-soft"),
                ("bad", "bad-soft"),
                ("ink", "warn-soft"),
                ("warn", "warn-soft"),
            ] {
                check(text, ground, 4.5);
            }
            // Edges of controls, and shapes of drawings.
            for (shape, ground) in
                [("edge", "card"), ("old", "card"), ("new", "old-soft"), ("new", "new-soft")]
            {
                check(shape, ground, 3.0);
            }
        }
    }
}
