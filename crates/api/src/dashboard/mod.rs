//! The dashboard: pages rendered on the server from API responses, for signed-in users.
//!
//! Every page works without JavaScript. With JavaScript, [`live`] signals changes and the browser refetches
//! the page, so a page never shows data that the API would withhold. Text from applications and other
//! untrusted sources is never treated as markup: templates escape it, and the content security policy allows
//! only the dashboard's own scripts and styles.

mod access;
mod canvas;
mod choices;
mod cluster;
mod databases;
mod deployments;
mod domains;
mod environment;
mod error_page;
mod format;
mod forms;
mod home;
mod image;
mod instance_timeline;
mod jobs;
mod layout;
mod live;
mod logs;
mod nodes;
mod notifications;
mod period;
mod phases;
mod plot;
mod previews;
mod problems;
mod projects;
mod requests;
mod rollout;
pub(crate) mod session;
mod sparkline;
mod tabs;
mod time;
mod track_record;
mod traffic_lanes;
mod usage_lanes;
mod volumes;

use std::sync::LazyLock;

use askama::Template;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERER};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use crate::context::ApiContext;
use error_page::PageError;

#[derive(rust_embed::RustEmbed)]
#[folder = "assets/"]
struct Assets;

/// The dashboard's only inline script, which reloads static files that failed to load.
const RETRY_SCRIPT: &str = include_str!("../../assets/retry.js");
/// The base content security policy. The origins of the other nodes are appended per response.
static BASE_CSP: LazyLock<String> = LazyLock::new(|| {
    let script_hash = BASE64_STANDARD.encode(Sha256::digest(RETRY_SCRIPT));
    format!(
        "default-src 'none'; script-src 'self' 'sha256-{script_hash}'; style-src 'self'; img-src 'self' data:; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'; connect-src 'self'"
    )
});

/// Path of the server-sent event stream that notifies pages of changes.
const LIVE_PATH: &str = "/live";

type PageResult = Result<Response, PageError>;

pub(crate) fn routes(context: &ApiContext) -> Router<ApiContext> {
    pages().merge(actions()).layer(axum::middleware::from_fn_with_state(context.clone(), finalize_response))
}

/// The forms of signed-in users.
fn actions() -> Router<ApiContext> {
    Router::new()
        .merge(access::actions())
        .merge(cluster::actions())
        .merge(notifications::actions())
        .merge(previews::actions())
        .merge(deployments::actions())
        .merge(databases::actions())
        .merge(volumes::actions())
        .merge(jobs::actions())
        .merge(domains::actions())
        .merge(nodes::actions())
        .merge(environment::actions())
        .merge(projects::actions())
}

fn pages() -> Router<ApiContext> {
    Router::new()
        .route("/", get(home::home_page))
        .route("/deploy", get(image::deploy_form))
        .route("/projects/{project}", get(environment::redirect_to_default_environment))
        .route("/projects/{project}/{environment}", get(environment::overview_page))
        .route("/projects/{project}/{environment}/deployments", get(deployments::list_for_environment))
        .route("/projects/{project}/{environment}/requests", get(requests::page))
        .route("/projects/{project}/{environment}/logs", get(logs::environment_logs))
        .route("/projects/{project}/{environment}/jobs", get(jobs::list_page))
        .route("/projects/{project}/{environment}/volumes", get(volumes::list_page))
        .route("/projects/{project}/{environment}/variables", get(environment::variables_page))
        .route("/projects/{project}/{environment}/settings", get(environment::settings_page))
        .route("/deployments", get(deployments::list_page))
        .route("/deployments/{number}", get(deployments::detail_page))
        .route("/deployments/{number}/log", get(logs::build_log))
        .route("/instances/{number}", get(deployments::instance_page))
        .route("/nodes", get(nodes::list_page))
        .route("/addresses", get(nodes::addresses_page))
        .route("/problems", get(problems::list_page))
        .route("/doctor", get(nodes::doctor_page))
        .route("/cluster", get(cluster::cluster_page))
        .route("/backup", get(cluster::download_backup))
        .route("/nodes/{node}", get(nodes::detail_page))
        .route("/databases", get(databases::list_page))
        .route("/databases/{database}", get(databases::database_page))
        .route("/domains", get(domains::list_page))
        .route("/domains/{name}", get(domains::verification_page))
        .route("/projects/{project}/{environment}/domains", get(domains::environment_page))
        .route("/previews", get(previews::previews_page))
        .route("/notifications", get(notifications::notifications_page))
        .merge(access::pages())
        .route(LIVE_PATH, get(live::stream_changes))
        .route("/health", get(|| async { "ok\n" }))
        .route(forms::SECRET_PATH, get(forms::secret_page))
        .route("/static/{file}", get(serve_asset))
}

/// Middleware that serves an HTML 404 page to browsers for unknown paths. Without it, browsers would download
/// the gRPC fallback response as a file.
pub(crate) async fn html_not_found(request: Request, next: Next) -> Response {
    let accepts_html =
        request.headers().get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    let path = request.uri().path().to_owned();
    let response = next.run(request).await;
    let content_type = response.headers().get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if !accepts_html || !content_type.starts_with(b"application/grpc") {
        return response;
    }
    let mut page = PageError(Status::not_found(format!("there is no page {path}"))).render("/");
    let policy =
        HeaderValue::from_static("default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'");
    page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    page
}

async fn serve_asset(Path(file): Path<String>) -> Response {
    let Some(embedded_file) = Assets::get(&file) else { return StatusCode::NOT_FOUND.into_response() };
    let content_type = match file.rsplit('.').next() {
        Some("svg") => "image/svg+xml",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "application/octet-stream",
    };
    ([(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-cache")], embedded_file.data).into_response()
}

fn render(page: &impl Template) -> PageResult {
    let html = page.render().map_err(|error| Status::internal(error.to_string()))?;
    Ok(Html(html).into_response())
}

/// Returns the path of the referring page, or `/` if it is unknown. The result is always a local path, so it
/// is safe to redirect to.
fn referer_path(headers: &HeaderMap) -> String {
    let referer = headers.get(REFERER).and_then(|referer| referer.to_str().ok()?.parse::<Uri>().ok());
    let path = referer.and_then(|referer| Some(referer.path_and_query()?.as_str().to_owned()));
    path.map_or_else(|| "/".to_owned(), |path| session::safe_redirect_path(&path).to_owned())
}

/// Middleware that renders error pages and sets security headers. The content security policy lets a page
/// connect only to cluster nodes, so that the page can check which nodes are reachable. Node addresses are
/// revealed only to signed-in users.
async fn finalize_response(State(context): State<ApiContext>, request: Request, next: Next) -> Response {
    let is_get = request.method() == Method::GET;
    let back_path = referer_path(request.headers());
    let is_public = matches!(request.uri().path(), "/sign-in" | "/code" | "/second-factor" | "/health");
    let mut response = next.run(request).await;
    let is_error_page = response.extensions().get::<PageError>().is_some();
    if let Some(error) = response.extensions().get::<PageError>() {
        let is_not_found = matches!(error.0.code(), Code::NotFound | Code::PermissionDenied);
        response = if is_get && is_not_found && !context.read_best_effort().await.is_fresh {
            // The resource may already exist on the nodes that have a quorum.
            let message =
                format!("{} (this node has no quorum, so its data may be outdated)", error.0.message());
            PageError(Status::unavailable(message)).render(&back_path)
        } else {
            error.render(&back_path)
        };
    }
    let mut policy = BASE_CSP.clone();
    let is_html = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"text/html"));
    if is_html && !is_public && !is_error_page {
        for origin in layout::peer_origins(&context) {
            policy.push(' ');
            policy.push_str(&origin);
        }
    }
    let is_unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE;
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
    if is_html && is_get && is_unavailable {
        // Leader elections finish quickly, so tell the browser to reload the page.
        headers.insert(HeaderName::from_static("refresh"), HeaderValue::from_static("3"));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Assets;

    /// Returns the stylesheet's colours by name, for the light or the dark theme.
    fn theme_colours(stylesheet: &str, is_dark: bool) -> BTreeMap<&str, [f64; 3]> {
        let blocks = stylesheet.split(":root {").skip(1).take(if is_dark { 2 } else { 1 });
        let lines = blocks.flat_map(|block| block.split('}').next().unwrap_or_default().lines());
        let entries = lines.filter_map(|line| {
            let (name, value) = line.trim().strip_prefix("--")?.split_once(": #")?;
            let value = u32::from_str_radix(value.trim_end_matches(';'), 16).ok()?;
            Some((name, [16, 8, 0].map(|shift| f64::from(value >> shift & 0xff) / 255.0)))
        });
        entries.collect()
    }

    /// Returns a colour's relative luminance as defined by WCAG 2.2.
    fn luminance(colour: [f64; 3]) -> f64 {
        let [red, green, blue] =
            colour.map(|c| if c <= 0.040_45 { c / 12.92 } else { ((c + 0.055) / 1.055).powf(2.4) });
        0.2126 * red + 0.7152 * green + 0.0722 * blue
    }

    #[test]
    fn colours_meet_wcag_contrast_ratios() {
        let stylesheet = Assets::get("app.css").unwrap().data;
        let stylesheet = std::str::from_utf8(&stylesheet).unwrap();
        for is_dark in [false, true] {
            let colours = theme_colours(stylesheet, is_dark);
            let assert_contrast = |foreground: &str, background: &str, min_contrast: f64| {
                let [a, b] = [foreground, background].map(|name| luminance(colours[name]) + 0.05);
                let contrast = a.max(b) / a.min(b);
                assert!(
                    contrast >= min_contrast,
                    "{foreground} on {background} has contrast {contrast:.2}, dark: {is_dark}"
                );
            };
            for background in ["ground", "card"] {
                for text in ["ink", "soft", "new", "bad", "warn", "good"] {
                    assert_contrast(text, background, 4.5);
                }
            }
            for (text, background) in [
                ("card", "ink"),
                ("soft", "well"),
                ("ink", "old-soft"),
                ("ink", "new-area"),
                ("ink", "bad-soft"),
                ("bad", "bad-soft"),
                ("ink", "warn-soft"),
                ("warn", "warn-soft"),
            ] {
                assert_contrast(text, background, 4.5);
            }
            // Borders of form controls and shapes in charts need less contrast than text.
            for (shape, background) in
                [("edge", "card"), ("old", "card"), ("new", "old-soft"), ("new", "new-soft")]
            {
                assert_contrast(shape, background, 3.0);
            }
        }
    }
}
