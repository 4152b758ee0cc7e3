//! Uploads a bundle as a delta against the project's most recent bundle in the cluster.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use temps_project::bundle::{Bundle, delta};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{BundleBase, BundleDeltaChunk, GetBundleBaseRequest};

use super::upload::{stream_chunks, with_progress_bar};
use crate::connection::is_outage;
use crate::screen::{Screen, escape};

pub(super) struct SentDelta {
    pub(super) bytes: u64,
    /// The names of the nodes that store the bundle.
    pub(super) nodes: Vec<String>,
}

/// Uploads a bundle as a delta. Returns `None` if the caller must upload the whole bundle.
pub(super) async fn upload(
    client: &Client,
    project: &str,
    bundle: &Bundle,
    screen: &mut Screen,
) -> Result<Option<SentDelta>, ClientError> {
    if bundle.bytes < delta::MIN_BUNDLE_BYTES {
        return Ok(None);
    }
    let request = GetBundleBaseRequest { project: project.to_owned() };
    let base = match client.send(&request, Api::get_bundle_base).await {
        Ok(base) if !base.digest.is_empty() => base,
        Err(error) if is_outage(&error) => return Err(error),
        // Fall back to a full upload if the project is new or the token lacks permission. A missing permission
        // is reported later, by the deployment request.
        Ok(_) | Err(_) => return Ok(None),
    };
    let encoded = encode(bundle, &base).await.inspect_err(|error| report_fallback(screen, error));
    let Ok(Some((file, bytes))) = encoded else { return Ok(None) };
    let header = BundleDeltaChunk {
        digest: bundle.digest.clone(),
        bytes: bundle.bytes,
        base: base.digest,
        data: Default::default(),
    };
    let bytes_sent = Arc::new(AtomicU64::new(0));
    let request = client.call(|mut api| {
        let mut header = header.clone();
        let to_message =
            move |data: Vec<u8>| BundleDeltaChunk { data: data.into(), ..std::mem::take(&mut header) };
        let chunks = stream_chunks(Arc::clone(&file), Arc::clone(&bytes_sent), to_message);
        async move { api.put_bundle_delta(chunks).await }
    });
    match with_progress_bar(screen, "Sending", &bytes_sent, &AtomicU64::new(bytes), request).await {
        Ok(response) => Ok(Some(SentDelta { bytes, nodes: response.nodes })),
        Err(error) if is_outage(&error) => Err(error),
        Err(error) => {
            report_fallback(screen, &error);
            Ok(None)
        }
    }
}

/// Encodes `bundle` as a delta against `base`. Returns the delta and its size, or `None` if the delta is not
/// much smaller than the bundle.
async fn encode(bundle: &Bundle, base: &BundleBase) -> io::Result<Option<(Arc<File>, u64)>> {
    let (bundle, index, out) = (bundle.file.try_clone()?, base.index.clone(), tempfile::tempfile()?);
    let encode =
        move || Ok(delta::encode(&bundle, &index, &out, || Ok(()))?.map(|bytes| (Arc::new(out), bytes)));
    tokio::task::spawn_blocking(encode).await?
}

fn report_fallback(screen: &mut Screen, reason: &impl Display) {
    screen.note(&format!("Sending all files instead of the changes: {}", escape(&reason.to_string())));
}
