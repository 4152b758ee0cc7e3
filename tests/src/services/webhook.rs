//! An HTTP server that records the webhooks it receives.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::DropGuard;

use super::server::serve;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::wait;

/// A received webhook request.
#[derive(Clone, Debug)]
pub struct Webhook {
    /// The `webhook-id` header.
    pub id: String,
    /// The `webhook-signature` header.
    pub signature: String,
    /// The JSON body, or null if the body is not JSON.
    pub body: Value,
}

/// Receives webhooks until it is dropped.
#[derive(Debug)]
pub struct WebhookReceiver {
    pub address: SocketAddr,
    received_webhooks: Arc<Mutex<Vec<Webhook>>>,
    _shutdown: DropGuard,
}

impl WebhookReceiver {
    /// Starts a receiver on `ip`, which the nodes must be able to reach.
    ///
    /// # Errors
    /// Fails if the listener cannot be bound.
    pub fn start(ip: IpAddr) -> Result<Self> {
        let received_webhooks = Arc::new(Mutex::new(Vec::new()));
        let shared_webhooks = Arc::clone(&received_webhooks);
        let (address, shutdown) = serve(ip, move |head, body| {
            let header = |name: &str| {
                let value = head.headers.get(name).and_then(|value| value.to_str().ok());
                value.unwrap_or_default().to_owned()
            };
            let webhook = Webhook {
                id: header("webhook-id"),
                signature: header("webhook-signature"),
                body: serde_json::from_slice(body).unwrap_or_default(),
            };
            shared_webhooks.lock().push(webhook);
            Response::new(Full::default())
        })?;
        Ok(Self { address, received_webhooks, _shutdown: shutdown })
    }

    /// Starts a receiver and subscribes it to all notifications of the cluster.
    ///
    /// # Errors
    /// Fails if the listener cannot be bound or the cluster rejects the channel.
    pub fn subscribe(cluster: &Cluster) -> Result<Self> {
        let receiver = Self::start(cluster.host_ip())?;
        let url = format!("http://{}/", receiver.address);
        let add_args = ["notifications", "add", "--type", "webhook", "--name", "hook", "--url", &url];
        cluster.cli().text(&[&add_args[..], &["--allow-private", "-y"]].concat())?;
        Ok(receiver)
    }

    /// Waits for a notification of `topic` whose body contains `text`.
    ///
    /// # Errors
    /// Fails if none arrives in time.
    pub fn await_notification(&self, topic: &str, text: &str, timeout: Duration) -> Result {
        let is_match =
            |webhook: &Webhook| webhook.body["topic"] == topic && webhook.body.to_string().contains(text);
        wait::until(&format!("a notification {topic} with {text:?}"), timeout, || {
            self.received_webhooks().iter().any(is_match)
        })
    }

    /// Returns the webhooks received so far, in order.
    #[must_use]
    pub fn received_webhooks(&self) -> Vec<Webhook> {
        self.received_webhooks.lock().clone()
    }
}
