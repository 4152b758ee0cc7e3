//! ACME client (RFC 8555): accounts, orders and renewal windows.

mod client;

use std::ops::Range;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use instant_acme::{
    AccountBuilder, AuthorizationStatus, CertificateIdentifier, Error, ExternalAccountKey, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{
    CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use temps_core::model::{Acme, Millis};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout};

use client::{AcmeClient, Throttled};

pub(crate) use instant_acme::{Account, ChallengeType};

/// Time limit for challenge validation. The same limit applies separately to certificate issuance.
const STAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Polls often at first, because most orders take a second or two, and about 20 times in a minute.
const POLL_POLICY: RetryPolicy = RetryPolicy::new().backoff(1.2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for validation and issuance together, counted from when the challenge is ready.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(180);
/// Minimum and maximum interval between renewal information requests.
const RENEWAL_INFO_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(24 * 60 * 60));

/// Maximum attempts for an order that fails with `badNonce`. The ACME library also tries each request this
/// many times.
const MAX_ORDER_ATTEMPTS: usize = 3;
/// Pause after a rate limit whose end the server does not name.
const DEFAULT_RATE_LIMIT_PAUSE: Duration = Duration::from_secs(2 * 60 * 60);

#[derive(Debug)]
pub(crate) struct OrderError {
    pub(crate) reason: String,
    /// Whether the ACME server attempted the challenge and validation failed.
    pub(crate) validation_failed: bool,
    /// If the server reported a rate limit, how long to stay away.
    pub(crate) retry_after: Option<Duration>,
    /// Whether the error is `badNonce`, in which case the order can be retried immediately.
    pub(crate) transient: bool,
}

impl OrderError {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), validation_failed: false, retry_after: None, transient: false }
    }
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        let has_problem_type = |kind: &str| matches!(&error, Error::Api(p) if p.r#type.as_deref().is_some_and(|t| t.ends_with(kind)));
        let retry_after = match &error {
            Error::Other(cause) => cause.downcast_ref::<Throttled>().map(|throttled| throttled.retry_after),
            _ => has_problem_type(":rateLimited").then_some(DEFAULT_RATE_LIMIT_PAUSE),
        };
        Self { retry_after, transient: has_problem_type(":badNonce"), ..Self::new(describe_error(&error)) }
    }
}

impl From<Elapsed> for OrderError {
    fn from(_: Elapsed) -> Self {
        Self::new("the ACME server did not respond in time")
    }
}

impl From<String> for OrderError {
    fn from(reason: String) -> Self {
        Self::new(reason)
    }
}

/// Formats an error using the ACME server's problem detail if there is one, otherwise the chain of source
/// errors.
fn describe_error(error: &Error) -> String {
    match error {
        Error::Api(problem) => problem.detail.clone().unwrap_or_else(|| problem.to_string()),
        other => {
            let mut text = other.to_string();
            let mut source = std::error::Error::source(other);
            while let Some(cause) = source {
                text.push_str(&format!(": {cause}"));
                source = cause.source();
            }
            text
        }
    }
}

fn account_builder(acme: &Acme) -> Result<AccountBuilder, String> {
    Ok(Account::builder_with_http(Box::new(AcmeClient::new(acme.root_cert.as_deref())?)))
}

/// Creates an ACME account. Returns the account and its serialized credentials.
pub(crate) async fn create_account(
    acme: &Acme,
    binding: Option<&str>,
) -> Result<(Account, String), OrderError> {
    let contact: Vec<&str> = acme.contact.iter().map(String::as_str).collect();
    let new_account =
        NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
    let external_account_key = binding.map(parse_external_account_key).transpose()?;
    let request =
        account_builder(acme)?.create(&new_account, acme.directory.clone(), external_account_key.as_ref());
    let (account, credentials) = with_timeout(request).await?;
    let credentials_json = serde_json::to_string(&credentials).map_err(|error| error.to_string())?;
    Ok((account, credentials_json))
}

/// Parses an external account binding: a key id and a base64url key, separated by a space.
fn parse_external_account_key(text: &str) -> Result<ExternalAccountKey, String> {
    let (id, key) =
        text.split_once(' ').ok_or("the stored ACME external account binding is corrupt; set it again")?;
    let key = URL_SAFE_NO_PAD.decode(key).map_err(|_| "the external account key is corrupt; set it again")?;
    Ok(ExternalAccountKey::new(id.to_owned(), &key))
}

/// Restores an existing account from its serialized credentials, and updates its contact address.
pub(crate) async fn load_account(acme: &Acme, credentials_json: &str) -> Result<Account, OrderError> {
    let credentials = serde_json::from_str(credentials_json)
        .map_err(|_| "the ACME account credentials are corrupt".to_owned())?;
    let account = with_timeout(account_builder(acme)?.from_credentials(credentials)).await?;
    // The contact may have changed since the account was created. Orders do not depend on it.
    let contact: Vec<&str> = acme.contact.iter().map(String::as_str).collect();
    if let Err(error) = with_timeout(account.update_contacts(&contact)).await {
        tracing::warn!(?error, "the ACME server did not accept the account's contact address");
    }
    Ok(account)
}

async fn with_timeout<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, OrderError> {
    Ok(timeout(REQUEST_TIMEOUT, request).await??)
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderSpec<'a> {
    pub(crate) name: &'a str,
    /// PEM chain of the certificate being renewed.
    pub(crate) replaced_chain: Option<&'a str>,
    /// One of the certificate profiles that the server offers.
    pub(crate) profile: Option<&'a str>,
}

/// Orders a certificate and returns its chain and private key, both in PEM. `publish` receives the challenge
/// token and key authorization, and must not return until the challenge is ready for validation. Its time
/// does not count against any time limit of the order.
pub(crate) async fn obtain_certificate<F: Future<Output = Result<(), String>>>(
    account: &Account,
    spec: OrderSpec<'_>,
    kind: ChallengeType,
    publish: impl Fn(String, String) -> F,
) -> Result<(String, String), OrderError> {
    for _ in 1..MAX_ORDER_ATTEMPTS {
        match try_order(account, spec, kind.clone(), &publish).await {
            Err(failure) if failure.transient => {
                tracing::debug!(name = spec.name, error = failure.reason, "retrying the certificate order");
            }
            result => return result,
        }
    }
    try_order(account, spec, kind, &publish).await
}

async fn try_order<F: Future<Output = Result<(), String>>>(
    account: &Account,
    spec: OrderSpec<'_>,
    kind: ChallengeType,
    publish: &impl Fn(String, String) -> F,
) -> Result<(String, String), OrderError> {
    let mut order = create_order(account, spec).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = timeout(REQUEST_TIMEOUT, authorizations.next()).await? {
        let mut authorization = authorization?;
        match authorization.status {
            AuthorizationStatus::Valid => continue,
            AuthorizationStatus::Pending => {}
            _ => return Err(OrderError::new("the ACME authorization for this domain is no longer pending")),
        }
        let Some(mut challenge) = authorization.challenge(kind.clone()) else {
            return Err(OrderError::new(format!(
                "the ACME server offers no {} challenge",
                challenge_name(&kind)
            )));
        };
        let key_authorization = challenge.key_authorization();
        let response = match kind {
            ChallengeType::Dns01 => key_authorization.dns_value(),
            _ => key_authorization.as_str().to_owned(),
        };
        let token = challenge.token.clone();
        publish(token, response).await?;
        match with_timeout(challenge.set_ready()).await {
            // A server may finish the validation before it responds.
            Err(error) if error.retry_after.is_none() => {
                let failure = timeout(REQUEST_TIMEOUT, validation_error(&mut order, &kind)).await;
                return Err(failure.ok().flatten().unwrap_or(error));
            }
            result => result?,
        }
    }
    timeout(COMPLETION_TIMEOUT, complete_order(order, kind, STAGE_TIMEOUT)).await?
}

/// Waits for validation, and returns the certificate chain and its private key.
///
/// The library stops polling as soon as its next delay would pass the deadline. Each stage therefore waits for the
/// rest of its `limit`, and reads the order once more.
async fn complete_order(
    mut order: Order,
    kind: ChallengeType,
    limit: Duration,
) -> Result<(String, String), OrderError> {
    let policy = POLL_POLICY.timeout(limit);
    let timed_out =
        |stage: &str| OrderError::new(format!("the ACME server did not {stage} within {limit:?}"));
    let deadline = Instant::now() + limit;
    let mut status = order.poll_ready(&policy).await;
    if matches!(status, Err(Error::Timeout(_))) {
        sleep_until(deadline).await;
        status = order.refresh().await.map(|state| state.status);
    }
    let failure = match status {
        Ok(OrderStatus::Ready) => None,
        Ok(OrderStatus::Pending) => Some(timed_out("validate the challenge")),
        Ok(_) => Some(OrderError::new("the ACME server rejected the order without giving a reason")),
        Err(error) => Some(error.into()),
    };
    if let Some(failure) = failure {
        return Err(validation_error(&mut order, &kind).await.unwrap_or(failure));
    }
    let key = finalize(&mut order).await?;
    let deadline = Instant::now() + limit;
    let chain = match order.poll_certificate(&policy).await {
        Err(Error::Timeout(_)) => {
            sleep_until(deadline).await;
            order.certificate().await?.ok_or_else(|| timed_out("issue the certificate"))?
        }
        chain => chain?,
    };
    Ok((chain, key))
}

/// Requests the certificate, and returns its private key. The library's own request has a P-384 key, whose
/// signature would make every TLS handshake several times as expensive.
async fn finalize(order: &mut Order) -> Result<String, OrderError> {
    let (mut names, mut identifiers) = (Vec::new(), order.identifiers());
    while let Some(identifier) = identifiers.next().await {
        names.push(identifier?.to_string());
    }
    let (request, key) = signing_request(names)
        .map_err(|error| OrderError::new(format!("cannot create the certificate's key: {error}")))?;
    order.finalize_csr(request.der()).await?;
    Ok(key.serialize_pem())
}

fn signing_request(names: Vec<String>) -> Result<(CertificateSigningRequest, KeyPair), rcgen::Error> {
    let (mut params, key) = (CertificateParams::new(names)?, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?);
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?, key))
}

/// Creates an order. For a renewal, sets the `replaces` field if the ACME server supports it.
async fn create_order(account: &Account, spec: OrderSpec<'_>) -> Result<Order, OrderError> {
    let OrderSpec { name, replaced_chain, profile } = spec;
    let names = [Identifier::Dns(name.to_owned())];
    let new_order = || match profile {
        Some(profile) => NewOrder::new(&names).profile(profile),
        None => NewOrder::new(&names),
    };
    let leaf_cert = replaced_chain.and_then(|chain| CertificateDer::from_pem_slice(chain.as_bytes()).ok());
    if let Some(id) = leaf_cert.as_ref().and_then(|leaf| CertificateIdentifier::try_from(leaf).ok()) {
        match with_timeout(account.new_order(&new_order().replaces(id))).await {
            // The server may have forgotten the old certificate, or may not support `replaces`.
            Err(OrderError { reason, retry_after: None, .. }) => {
                tracing::debug!(
                    name,
                    reason,
                    "failed to order a replacement; placing a regular order instead"
                );
            }
            result => return result,
        }
    }
    with_timeout(account.new_order(&new_order())).await
}

fn challenge_name(kind: &ChallengeType) -> &'static str {
    match kind {
        ChallengeType::TlsAlpn01 => "TLS",
        ChallengeType::Dns01 => "DNS",
        _ => "HTTP",
    }
}

/// Collects the server's validation errors. Returns `None` if it reported none.
async fn validation_error(order: &mut Order, kind: &ChallengeType) -> Option<OrderError> {
    let mut details = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if let Ok(state) = authorization.refresh().await {
            let problems = state.challenges.iter().filter_map(|challenge| challenge.error.as_ref());
            details.extend(problems.map(|p| p.detail.clone().unwrap_or_else(|| p.to_string())));
        }
    }
    let reason = format!("{} challenge failed: {}", challenge_name(kind), details.join("; "));
    (!details.is_empty()).then(|| OrderError { validation_failed: true, ..OrderError::new(reason) })
}

/// Returns the server's suggested renewal window in Unix milliseconds, and the delay before the next query.
/// `None` if the server suggests no window.
pub(crate) async fn renewal_window(
    account: &Account,
    chain: &str,
) -> Result<Option<(Range<Millis>, Duration)>, String> {
    let leaf_cert = CertificateDer::from_pem_slice(chain.as_bytes()).map_err(|error| format!("{error:?}"))?;
    let id = CertificateIdentifier::try_from(&leaf_cert)?;
    let result = timeout(REQUEST_TIMEOUT, account.renewal_info(&id)).await;
    let (info, retry_after) = match result {
        Ok(Ok(response)) => response,
        Ok(Err(Error::Unsupported(_))) => return Ok(None),
        Ok(Err(error)) => return Err(describe_error(&error)),
        Err(_) => return Err("the request timed out".to_owned()),
    };
    let to_millis = |seconds: i64| Millis::try_from(seconds).unwrap_or(0) * 1_000;
    let window = info.suggested_window;
    let (start, end) = (to_millis(window.start.unix_timestamp()), to_millis(window.end.unix_timestamp()));
    Ok((start < end).then_some((
        start..end,
        retry_after.clamp(RENEWAL_INFO_INTERVAL_RANGE.0, RENEWAL_INFO_INTERVAL_RANGE.1),
    )))
}

#[cfg(test)]
mod tests;
