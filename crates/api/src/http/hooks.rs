//! Webhooks from git hosts such as GitHub. A webhook triggers an immediate poll of the repository. The
//! payload is ignored, so missed, late, duplicate or replayed webhooks are harmless.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::{ClusterState, NodeId, RepositorySecret};
use temps_core::routing::{address, domains, routes};
use temps_identity::NodeIdentity;
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_identity::token::hashes_equal;
use temps_ledger::Proposal;
use tracing::debug;

use crate::auth::security_log::Refusal;
use crate::context::ApiContext;
use crate::dashboard::session::client_address;
use crate::handlers::merge;

/// Maximum webhook payload size. Git hosts send a few hundred KiB at most.
pub(crate) const MAX_BODY_BYTES: usize = 4 << 20;
/// Minimum interval between webhook-triggered polls of a project's repository.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time of the last webhook-triggered poll, by project. It is in the future while a poll is postponed.
static LAST_POLLS: LazyLock<Mutex<BTreeMap<String, Instant>>> = LazyLock::new(Mutex::default);

/// Returns a project's webhook path, which is valid on every node.
pub(crate) fn webhook_path(project: &str) -> String {
    format!("/hooks/{project}")
}

/// Returns the URL to configure at the forge. Forges verify certificates, so the edges' path on one of the
/// project's HTTPS hosts is preferred to the API of `node`.
pub(crate) fn webhook_url(state: &ClusterState, node: NodeId, project: &str) -> String {
    let path = webhook_path(project);
    if let Some(host) = https_host(state, project) {
        return format!("https://{host}/.well-known/temps-cluster{path}");
    }
    format!("https://{}{path}", state.nodes.get(&node).map_or("NODE:PORT", |node| &node.control_addr))
}

/// Returns a host of the project that has a certificate, or that gets one with the first deployment.
fn https_host(state: &ClusterState, name: &str) -> Option<String> {
    let project = state.project(name)?;
    let mut environments: Vec<_> =
        state.environments_of(project.id).filter(|e| e.preview.is_none()).collect();
    environments.sort_by_key(|environment| environment.name != "production");
    let mut hosts = environments
        .into_iter()
        .filter_map(|e| Some(routes::hosts(state, e, &state.release(e.current)?.spec)))
        .flatten();
    let has_certificate =
        |host: &String| !host.starts_with("*.") && state.tls.certificate_for(host).is_some();
    hosts.find(has_certificate).or_else(|| {
        let host = match state.environment(name, "production") {
            Some(production) => address::default_host(project, production, &state.domain),
            None => format!("{name}.{}", state.domain),
        };
        (has_certificate(&host) || state.tls.acme.is_some() && domains::can_get_certificate(&host))
            .then_some(host)
    })
}

/// Derives the webhook signing secret, which stays the same if the repository is disconnected and connected again.
pub(crate) fn derive_secret(identity: &NodeIdentity, project: &str, url: &str) -> String {
    let derived_key = Seal::from_identity(identity).derive(&format!("webhooks for {project} of {url}"));
    hex::encode(&derived_key[..20])
}

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/hooks/{project}", post(receive_webhook))
}

async fn receive_webhook(
    State(context): State<ApiContext>,
    Path(project): Path<String>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let stored_secret = signing_secret(&context, &context.ledger.state(), &project);
    let Some(expected) = sign_body(body, stored_secret.as_deref().unwrap_or_default()).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    // Return the same error for an unknown project as for a bad signature, to avoid revealing which projects
    // exist.
    if !stored_secret.is_some_and(|secret| has_valid_signature(&head.headers, &expected, &secret)) {
        let (address, operation) = (client_address(&head), format!("POST {}", head.uri.path()));
        context.refusals.record(Refusal::Unauthenticated, None, address, &operation, "wrong signature");
        let message =
            "the signature does not match the webhook secret shown by `temps repositories connect`\n";
        return (StatusCode::FORBIDDEN, message).into_response();
    }
    let Some(delay) = schedule_poll(&project) else {
        return (StatusCode::ACCEPTED, "poll already requested\n").into_response();
    };
    let command = Command::Repositories(RepositoryCommand::Poll { project });
    let proposal = Proposal { key: None, actor: "webhook".to_owned(), command };
    if !delay.is_zero() {
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            if let Err(error) = context.ledger.propose(proposal).await {
                debug!(%error, "failed to request a postponed poll");
            }
        });
        return (StatusCode::ACCEPTED, "poll scheduled\n").into_response();
    }
    match context.ledger.propose(proposal).await {
        Ok(_) => (StatusCode::ACCEPTED, "poll requested\n").into_response(),
        Err(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "no quorum; the repository will be polled within a minute\n")
                .into_response()
        }
    }
}

pub(crate) fn signing_secret(context: &ApiContext, state: &ClusterState, project: &str) -> Option<String> {
    let repository = state.repositories.get(&state.project(project)?.id)?;
    merge::open::<RepositorySecret>(context, CHANNEL_PURPOSE, &repository.secret)?.webhook_key
}

/// Returns how long to wait before requesting a poll, or `None` if a postponed poll covers this webhook.
fn schedule_poll(project: &str) -> Option<Duration> {
    let mut last_polls = LAST_POLLS.lock();
    let now = Instant::now();
    last_polls.retain(|_, polled_at| *polled_at + MIN_POLL_INTERVAL > now);
    let poll_at = match last_polls.get(project) {
        None => now,
        Some(polled_at) if *polled_at > now => return None,
        Some(polled_at) => *polled_at + MIN_POLL_INTERVAL,
    };
    last_polls.insert(project.to_owned(), poll_at);
    Some(poll_at - now)
}

/// Computes the body's HMAC as the data arrives, without buffering it. Returns `None` if the body is too
/// large or incomplete.
async fn sign_body(body: Body, secret: &str) -> Option<hmac::Tag> {
    let mut signer = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    let mut body = Limited::new(body, MAX_BODY_BYTES);
    while let Some(frame) = body.frame().await {
        signer.update(&frame.ok()?.into_data().unwrap_or_default());
    }
    Some(signer.sign())
}

/// Verifies a webhook's signature. GitHub, Forgejo and Bitbucket sign the body with HMAC-SHA256; GitLab sends
/// the secret itself.
fn has_valid_signature(headers: &HeaderMap, expected: &hmac::Tag, secret: &str) -> bool {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    for name in ["x-hub-signature-256", "x-hub-signature", "x-forgejo-signature", "x-gitea-signature"] {
        let Some(value) = header(name) else { continue };
        let signature_hex = value.strip_prefix("sha256=").unwrap_or(value);
        if hashes_equal(&signature_hex.to_ascii_lowercase(), &hex::encode(expected)) {
            return true;
        }
    }
    header("x-gitlab-token").is_some_and(|token| hashes_equal(token, secret))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use http::{HeaderMap, HeaderName, HeaderValue};

    use super::{MIN_POLL_INTERVAL, schedule_poll, sign_body};

    fn has_valid_signature(headers: &HeaderMap, body: &'static [u8], secret: &str) -> bool {
        let expected = sign_body(body.into(), secret).now_or_never().flatten().unwrap();
        super::has_valid_signature(headers, &expected, secret)
    }

    #[test]
    fn postpones_the_poll_for_a_webhook_that_follows_another() {
        let [first, second, third] = ["burst"; 3].map(schedule_poll);
        assert!(first.is_some_and(|delay| delay.is_zero()));
        assert!(second.is_some_and(|delay| !delay.is_zero() && delay <= MIN_POLL_INTERVAL));
        assert_eq!(third, None, "the postponed poll covers it");
    }

    /// Uses the example from GitHub's documentation on validating webhook deliveries.
    #[test]
    fn accepts_only_valid_signatures() {
        let headers = |name: &'static str, value: &str| {
            HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())])
        };
        let secret = "It's a Secret to Everybody";
        let signature = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let github_headers = headers("x-hub-signature-256", &format!("sha256={signature}"));
        assert!(has_valid_signature(&github_headers, b"Hello, World!", secret));
        assert!(
            !has_valid_signature(&github_headers, b"Hello, World", secret)
                && !has_valid_signature(&github_headers, b"Hello, World!", "other")
        );
        assert!(has_valid_signature(&headers("x-forgejo-signature", signature), b"Hello, World!", secret));
        assert!(has_valid_signature(&headers("x-gitlab-token", secret), b"anything", secret));
        for bad_signature in ["", "sha256=", "sha256=7571", "sha256=zz"] {
            assert!(
                !has_valid_signature(
                    &headers("x-hub-signature-256", bad_signature),
                    b"Hello, World!",
                    secret
                ),
                "{bad_signature}"
            );
        }
        assert!(!has_valid_signature(&HeaderMap::new(), b"", secret));
    }
}
