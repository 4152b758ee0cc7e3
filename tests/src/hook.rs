//! A web server that writes down what it is sent.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use http_body_util::Full;
use hyper::Response;
use serde_json::Value;
use tokio_util::sync::DropGuard;

use crate::cluster::Cluster;
use crate::server::serve;
use crate::trouble::Result;

/// A request as it arrived.
#[derive(Clone, Debug)]
pub struct Told {
    /// Its header `webhook-id`.
    pub id: String,
    /// Its header `webhook-signature`.
    pub signature: String,
    /// Its body; null where that is no JSON.
    pub body: Value,
}

/// Receives webhooks until it is dropped.
#[derive(Debug)]
pub struct Hook {
    /// Where.
    pub address: SocketAddr,
    told: Arc<Mutex<Vec<Told>>>,
    _ends: DropGuard,
}

impl Hook {
    /// Starts one at an address that the nodes reach.
    ///
    /// # Errors
    /// When it cannot listen.
    pub fn start(at: IpAddr) -> Result<Self> {
        let told = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&told);
        let (address, ends) = serve(at, move |head, body| {
            let header = |name: &str| {
                let value = head.headers.get(name).and_then(|value| value.to_str().ok());
                value.unwrap_or_default().to_owned()
            };
            let one = Told {
                id: header("webhook-id"),
                signature: header("webhook-signature"),
                body: serde_json::from_slice(body).unwrap_or_default(),
            };
            all.lock().unwrap_or_else(PoisonError::into_inner).push(one);
            Response::new(Full::default())
        })?;
        Ok(Self { address, told, _ends: ends })
    }

    /// Starts one that gets all notifications of a cluster.
    ///
    /// # Errors
    /// When it cannot listen, or the cluster refuses the channel.
    pub fn subscribe(cluster: &Cluster) -> Result<Self> {
        let hook = Self::start(cluster.outside())?;
        let url = format!("http://{}/", hook.address);
        let add = ["notifications", "add", "--type", "webhook", "--name", "hook", "--url", &url];
        cluster.cli().text(&[&add[..], &["--allow-private", "-y"]].concat())?;
        Ok(hook)
    }

    /// What it was told until now, in order.
    #[must_use]
    pub fn told(&self) -> Vec<Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
