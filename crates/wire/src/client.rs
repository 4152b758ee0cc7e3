//! API client for users and programs that authenticate with a token.
//!
//! The client fails over between several endpoints. All attempts of a call use the same idempotency key, so a
//! change takes effect only once.

mod endpoints;
mod error;
mod join;
mod login;
mod old_nodes;
mod watch;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use aws_lc_rs::rand;
use temps_core::backoff;
use temps_identity::token::{ApiToken, Fingerprint};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::MAX_MESSAGE_BYTES;
use crate::proto::temps_client::TempsClient;

pub use error::ClientError;
pub use join::join;
pub use login::log_in;

use endpoints::{Connections, Endpoint, HEAD_START};
use error::AttemptFailure;

/// gRPC metadata key that carries the idempotency key.
pub const IDEMPOTENCY_KEY_HEADER: &str = "temps-key";

/// gRPC metadata key set on responses from a node without a quorum. The value is the number of milliseconds
/// since the node lost its quorum.
pub const STALE_AGE_HEADER: &str = "temps-stale";

/// After a stale response, how long to keep querying other endpoints for a fresh one.
const FRESH_RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// After this long without a response, the user is told why the call is being retried.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(3);
/// How long a call is retried while nodes report that they have no leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a call is retried while no endpoint responds at all.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The generated gRPC client, with the token and idempotency key added to each request.
pub type Api = TempsClient<InterceptedService<Channel, AuthInterceptor>>;

/// Client for a cluster's API. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    retry_timeout: Duration,
    head_start: Duration,
    /// Callback for user-facing warnings about retries and stale responses.
    on_warning: fn(&str),
    /// Whether the next request must first check the versions of the nodes.
    needs_version_check: Arc<AtomicBool>,
}

struct Inner {
    endpoints: Vec<Endpoint>,
    authorization: MetadataValue<Ascii>,
    /// Index of the endpoint that last worked.
    preferred_endpoint_index: AtomicUsize,
    next_ca: Arc<OnceLock<Fingerprint>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints: Vec<_> = self.inner.endpoints.iter().map(|endpoint| &endpoint.address).collect();
        f.debug_struct("Client").field("endpoints", &endpoints).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client for the cluster that `token` belongs to. Endpoints are `host:port`, with or without
    /// `https://`. Connects lazily.
    #[must_use]
    pub fn new(endpoints: Vec<String>, token: &ApiToken) -> Self {
        let next_ca = Arc::<OnceLock<_>>::default();
        let open = |address: String| Endpoint::new(&address, token.fingerprint(), Arc::clone(&next_ca));
        let mut authorization: MetadataValue<Ascii> =
            format!("Bearer {}", token.reveal()).parse().expect("a token is ASCII");
        authorization.set_sensitive(true);
        let inner = Inner {
            endpoints: endpoints.into_iter().map(open).collect(),
            authorization,
            preferred_endpoint_index: AtomicUsize::new(0),
            next_ca,
        };
        Self {
            inner: Arc::new(inner),
            retry_timeout: RETRY_TIMEOUT,
            head_start: HEAD_START,
            on_warning: |_| {},
            needs_version_check: Arc::default(),
        }
    }

    /// Sets a callback that receives a warning when a call is slow or a response may be stale.
    #[must_use]
    pub fn with_warning_handler(mut self, on_warning: fn(&str)) -> Self {
        self.on_warning = on_warning;
        self
    }

    /// Sets how long a call is retried. The default is 30 s.
    #[must_use]
    pub fn with_retry_timeout(mut self, retry_timeout: Duration) -> Self {
        self.retry_timeout = retry_timeout;
        self
    }

    /// Begins with the first endpoint again, and passes over an endpoint only when it has failed. This is for requests
    /// whose answer depends on the node.
    #[must_use]
    pub fn in_order(self) -> Self {
        self.inner.preferred_endpoint_index.store(0, Ordering::Relaxed);
        Self { head_start: Duration::MAX, ..self }
    }

    /// Returns the fingerprint of the cluster's next CA, once a node has announced a CA rotation.
    #[must_use]
    pub fn next_ca_fingerprint(&self) -> Option<Fingerprint> {
        self.inner.next_ca.get().copied()
    }

    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        let index =
            self.inner.preferred_endpoint_index.load(Ordering::Relaxed) % self.inner.endpoints.len().max(1);
        self.inner.endpoints.get(index).map(|endpoint| endpoint.address.as_str())
    }

    /// Tries each endpoint in turn until one responds. `send` is called once per attempt, and all attempts
    /// share a newly generated idempotency key. Retries for up to 30 s to outlast a leader change.
    ///
    /// # Errors
    /// [`ClientError`] if no node responded in time, or a node refused the request.
    pub async fn call<T, F, Fut>(&self, send: F) -> Result<T, ClientError>
    where
        F: Fn(Api) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_with_key(&new_idempotency_key(), send).await
    }

    /// Like [`Client::call`], for an operation that takes one message: `client.send(&request, Api::scale)`.
    ///
    /// # Errors
    /// [`ClientError`] if no node responded in time, or a node refused the request.
    pub async fn send<R: Clone, T>(
        &self,
        request: &R,
        operation: impl AsyncFn(&mut Api, R) -> Result<Response<T>, Status>,
    ) -> Result<T, ClientError> {
        self.send_with_key(&new_idempotency_key(), request, operation).await
    }

    /// Like [`Client::send`], with the idempotency key of [`Client::call_with_key`].
    ///
    /// # Errors
    /// [`ClientError`] if no node responded in time, or a node refused the request.
    pub async fn send_with_key<R: Clone, T>(
        &self,
        key: &str,
        request: &R,
        operation: impl AsyncFn(&mut Api, R) -> Result<Response<T>, Status>,
    ) -> Result<T, ClientError> {
        let operation = &operation;
        self.call_with_key(key, |mut api| async move { operation(&mut api, request.clone()).await }).await
    }

    /// Like [`Client::call`], with a caller-supplied idempotency key of at most 128 visible ASCII characters.
    ///
    /// # Errors
    /// [`ClientError`] if no node responded in time, or a node refused the request.
    pub async fn call_with_key<T, F, Fut>(&self, key: &str, send: F) -> Result<T, ClientError>
    where
        F: Fn(Api) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let key: MetadataValue<Ascii> = key.parse().map_err(|_| ClientError::Invalid {
            message: "the idempotency key may contain only visible ASCII characters".to_owned(),
        })?;
        let started = Instant::now();
        let mut has_warned = false;
        let mut retries = 0;
        loop {
            let failure = match self.try_endpoints(&key, &send).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let retry_timeout = match &failure {
                AttemptFailure::Permanent(_) | AttemptFailure::WrongCluster(_) => Duration::ZERO,
                AttemptFailure::Transient(ClientError::Unreachable { .. }) => {
                    self.retry_timeout.min(UNREACHABLE_TIMEOUT)
                }
                AttemptFailure::Transient(_) => self.retry_timeout,
            };
            let backoff = backoff::delay(Duration::from_millis(100), Duration::from_secs(1), retries);
            if started.elapsed() + backoff > retry_timeout {
                return Err(failure.into_error());
            }
            if !has_warned && started.elapsed() > SLOW_CALL_THRESHOLD {
                has_warned = true;
                let remaining_secs = retry_timeout.saturating_sub(started.elapsed()).as_secs().max(1);
                (self.on_warning)(&format!("{}; retrying for another {remaining_secs}s", failure.message()));
            }
            tokio::time::sleep(backoff).await;
            retries += 1;
        }
    }

    /// Tries each endpoint once, starting with the preferred one, and keeps the most informative failure. If
    /// a node without a quorum returns a stale response, the remaining endpoints are tried too.
    async fn try_endpoints<T, F, Fut>(
        &self,
        key: &MetadataValue<Ascii>,
        send: &F,
    ) -> Result<T, AttemptFailure>
    where
        F: Fn(Api) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let preferred_index = self.inner.preferred_endpoint_index.load(Ordering::Relaxed);
        let mut connections = Connections::new(&self.inner.endpoints, preferred_index, self.head_start);
        let mut most_informative_failure = None;
        let mut stale_response: Option<StaleResponse<T>> = None;
        loop {
            let attempt = async {
                let (index, channel) = connections.next().await?;
                let request = async {
                    let api = self.api(channel?, key);
                    self.check_versions(api.clone()).await?;
                    send(api).await
                };
                Some((index, request.await))
            };
            let attempt = match &stale_response {
                None => attempt.await,
                Some(stale) => tokio::time::timeout_at(stale.deadline, attempt).await.ok().flatten(),
            };
            let Some((index, result)) = attempt else { break };
            match result {
                Ok(response) => match stale_age(&response) {
                    None => {
                        self.inner.preferred_endpoint_index.store(index, Ordering::Relaxed);
                        return Ok(response.into_inner());
                    }
                    Some(age) if stale_response.as_ref().is_none_or(|stale| age < stale.age) => {
                        let deadline = stale_response.map_or_else(
                            || tokio::time::Instant::now() + FRESH_RESPONSE_TIMEOUT,
                            |stale| stale.deadline,
                        );
                        stale_response =
                            Some(StaleResponse { index, age, deadline, response: response.into_inner() });
                    }
                    Some(_) => {}
                },
                Err(status) => match AttemptFailure::from(status) {
                    AttemptFailure::Permanent(error) => {
                        self.inner.preferred_endpoint_index.store(index, Ordering::Relaxed);
                        return Err(AttemptFailure::Permanent(error));
                    }
                    failure => {
                        most_informative_failure =
                            Some(AttemptFailure::most_informative(most_informative_failure, failure))
                    }
                },
            }
        }
        if let Some(StaleResponse { index, age, response, .. }) = stale_response {
            let (node, age) = (&self.inner.endpoints[index].address, age.as_secs().max(1));
            (self.on_warning)(&format!("{node} has had no quorum for {age}s; showing its last known state"));
            return Ok(response);
        }
        Err(most_informative_failure.unwrap_or_else(|| {
            AttemptFailure::Permanent(ClientError::Unreachable {
                message: "no endpoint is configured".to_owned(),
            })
        }))
    }

    fn api(&self, channel: Channel, key: &MetadataValue<Ascii>) -> Api {
        let credentials =
            AuthInterceptor { authorization: self.inner.authorization.clone(), key: key.clone() };
        TempsClient::with_interceptor(channel, credentials).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Switches to the next endpoint after a stream from the current endpoint has failed.
    fn rotate_endpoint(&self) {
        self.inner.preferred_endpoint_index.fetch_add(1, Ordering::Relaxed);
    }
}

/// A response from a node that had no quorum.
struct StaleResponse<T> {
    index: usize,
    age: Duration,
    /// Deadline for getting a fresher response from another endpoint.
    deadline: tokio::time::Instant,
    response: T,
}

fn stale_age<T>(response: &Response<T>) -> Option<Duration> {
    let millis = response.metadata().get(STALE_AGE_HEADER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(millis))
}

/// Interceptor that adds the token and idempotency key to each request.
#[derive(Clone)]
pub struct AuthInterceptor {
    authorization: MetadataValue<Ascii>,
    key: MetadataValue<Ascii>,
}

impl fmt::Debug for AuthInterceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", self.authorization.clone());
        request.metadata_mut().insert(IDEMPOTENCY_KEY_HEADER, self.key.clone());
        Ok(request)
    }
}

#[must_use]
pub fn new_idempotency_key() -> String {
    let mut bytes = [0; 16];
    rand::fill(&mut bytes).expect("the operating system provides random bytes");
    hex::encode(bytes)
}

#[cfg(test)]
mod tests;
