use std::pin::Pin;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Identifier, NewAccount, NewOrder};
use serde_json::json;

use super::{Account, ChallengeType, OrderError, complete_order};

const LIMIT: Duration = Duration::from_secs(1);

/// An ACME server that takes its time to validate and to issue.
struct SlowServer {
    validation: Duration,
    issuance: Duration,
    retry_after: Option<&'static str>,
    ordered_at: OnceLock<Instant>,
    finalized_at: OnceLock<Instant>,
}

impl SlowServer {
    fn order_status(&self) -> &'static str {
        match (self.ordered_at.get_or_init(Instant::now), self.finalized_at.get()) {
            (ordered_at, None) if ordered_at.elapsed() < self.validation => "pending",
            (_, None) => "ready",
            (_, Some(finalized_at)) if finalized_at.elapsed() < self.issuance => "processing",
            (_, Some(_)) => "valid",
        }
    }
}

impl HttpClient for SlowServer {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let path = request.uri().path();
        if path == "/finalize" {
            self.finalized_at.get_or_init(Instant::now);
        }
        let body = match path {
            "/directory" => json!({ "newNonce": "/nonce", "newAccount": "/account", "newOrder": "/order" }),
            "/order" | "/finalize" => json!({
                "status": self.order_status(), "authorizations": ["/authorization"], "finalize": "/finalize",
                "certificate": "/certificate",
            }),
            "/authorization" => json!({
                "identifier": { "type": "dns", "value": "example.com" }, "status": "pending", "challenges": [],
            }),
            _ => json!({}),
        };
        let body = if path == "/certificate" { "the chain".to_owned() } else { body.to_string() };
        let mut response = Response::builder().header("replay-nonce", "bm9uY2U").header("location", "/order");
        if let Some(seconds) = self.retry_after {
            response = response.header("retry-after", seconds);
        }
        let (parts, ()) = response.body(()).unwrap().into_parts();
        Box::pin(async move { Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) }) })
    }
}

/// Returns the chain, or the reason for the failure.
async fn order(
    validation: Duration,
    issuance: Duration,
    retry_after: Option<&'static str>,
) -> Result<String, String> {
    let server = SlowServer {
        validation,
        issuance,
        retry_after,
        ordered_at: OnceLock::new(),
        finalized_at: OnceLock::new(),
    };
    let new_account = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(server));
    let (account, _) = builder.create(&new_account, "/directory".to_owned(), None).await.unwrap();
    let order =
        account.new_order(&NewOrder::new(&[Identifier::Dns("example.com".to_owned())])).await.unwrap();
    complete_order(order, ChallengeType::Http01, LIMIT)
        .await
        .map(|(chain, _)| chain)
        .map_err(|error| error.reason)
}

#[tokio::test]
async fn validation_and_issuance_each_get_their_whole_time() {
    let (polled, postponed) = tokio::join!(order(LIMIT, LIMIT, None), order(LIMIT, LIMIT, Some("90")));
    assert_eq!([polled.as_deref(), postponed.as_deref()], [Ok("the chain"); 2]);
}

#[tokio::test]
async fn names_the_stage_that_does_not_finish() {
    let (unvalidated, unissued) =
        tokio::join!(order(Duration::MAX, Duration::ZERO, None), order(Duration::ZERO, Duration::MAX, None));
    assert_eq!(unvalidated.unwrap_err(), "the ACME server did not validate the challenge within 1s");
    assert_eq!(unissued.unwrap_err(), "the ACME server did not issue the certificate within 1s");
}

#[test]
fn distinguishes_transient_errors_from_rate_limits() {
    let error_flags = ["badNonce", "rateLimited", "unauthorized"].map(|kind| {
        let problem = format!(r#"{{"type": "urn:ietf:params:acme:error:{kind}", "detail": "no"}}"#);
        let failure = OrderError::from(Error::Api(serde_json::from_str(&problem).unwrap()));
        (failure.transient, failure.retry_after.is_some())
    });
    assert_eq!(error_flags, [(true, false), (false, true), (false, false)]);
}

#[test]
fn certificates_get_p256_keys() {
    let (_, key) = super::signing_request(vec!["shop.example".to_owned()]).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
}
