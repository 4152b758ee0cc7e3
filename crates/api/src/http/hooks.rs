//! Webhooks from git hosts such as GitHub. A webhook triggers an immediate poll of the repository. The
//! payload is ignored, so missed, late, duplicate or replayed webhooks are harmless.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::{HeaderMap, StatusCode};
use temps_core::command::{Command, RepositoryCommand};
use temps_core::model::{ChannelSecret, ClusterState};
use temps_identity::NodeIdentity;
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_identity::token::hashes_equal;
use temps_ledger::Proposal;

use crate::context::ApiContext;

/// Maximum webhook payload size. Git hosts send a few hundred KiB at most.
const MAX_BODY_BYTES: usize = 4 << 20;
/// Minimum interval between webhook-triggered polls of a project's repository.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time of the last webhook-triggered poll, by project.
static LAST_POLLS: LazyLock<Mutex<BTreeMap<String, Instant>>> = LazyLock::new(Mutex::default);

/// Returns a project's webhook path, which is valid on every node.
pub(crate) fn webhook_path(project: &str) -> String {
    format!("/hooks/{project}")
}

/// Derives the webhook signing secret, which stays the same if the repository is reconnected.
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
    let Ok(body) = to_bytes(body, MAX_BODY_BYTES).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let stored_secret = signing_secret(&context, &context.ledger.state(), &project);
    // Return the same error for an unknown project as for a bad signature, to avoid revealing which projects
    // exist.
    if !stored_secret.is_some_and(|secret| has_valid_signature(&head.headers, &body, &secret)) {
        let message =
            "the signature does not match the webhook secret shown by `temps repositories connect`\n";
        return (StatusCode::FORBIDDEN, message).into_response();
    }
    if !try_start_poll(&project) {
        return (StatusCode::ACCEPTED, "poll already requested\n").into_response();
    }
    let command = Command::Repositories(RepositoryCommand::Poll { project });
    let result = context.ledger.propose(Proposal { key: None, actor: "webhook".to_owned(), command }).await;
    match result {
        Ok(_) => (StatusCode::ACCEPTED, "poll requested\n").into_response(),
        Err(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "no quorum; the repository will be polled within a minute\n")
                .into_response()
        }
    }
}

fn signing_secret(context: &ApiContext, state: &ClusterState, project: &str) -> Option<String> {
    let repository = state.repositories.get(&state.project(project)?.id)?;
    let plaintext = Seal::from_identity(&context.identity).open(CHANNEL_PURPOSE, &repository.secret).ok()?;
    serde_json::from_str::<ChannelSecret>(&plaintext).ok()?.signing_key
}

fn try_start_poll(project: &str) -> bool {
    let mut last_poll_times = LAST_POLLS.lock().unwrap_or_else(PoisonError::into_inner);
    last_poll_times.retain(|_, polled_at| polled_at.elapsed() < MIN_POLL_INTERVAL);
    let is_due = !last_poll_times.contains_key(project);
    last_poll_times.entry(project.to_owned()).or_insert_with(Instant::now);
    is_due
}

/// Verifies a webhook's signature. GitHub, Forgejo and Bitbucket sign the body with HMAC-SHA256; GitLab sends
/// the secret itself.
fn has_valid_signature(headers: &HeaderMap, body: &[u8], secret: &str) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    for name in ["x-hub-signature-256", "x-hub-signature", "x-forgejo-signature", "x-gitea-signature"] {
        let Some(value) = header(name) else { continue };
        let signature_hex = value.strip_prefix("sha256=").unwrap_or(value);
        if hex::decode(signature_hex).is_ok_and(|signature| hmac::verify(&key, body, &signature).is_ok()) {
            return true;
        }
    }
    header("x-gitlab-token").is_some_and(|token| hashes_equal(token, secret))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderName, HeaderValue};

    use super::has_valid_signature;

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
