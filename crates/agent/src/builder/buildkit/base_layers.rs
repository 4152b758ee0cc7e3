//! Makes the engine download every layer of an image, by building an image that consists only of those layers.

use std::collections::{BTreeMap, HashMap};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Session, SessionCredentials, context_server, io_error, send_build};
use crate::images::STALL_TIMEOUT;
use crate::runtime::docker::Engine;

/// No program can start with this limit. It keeps the image's `ONBUILD` steps from running outside a build's limits.
const NO_OPEN_FILES: &str = r#"[{"Name":"nofile","Soft":0,"Hard":0}]"#;

/// The fields of `moby.buildkit.v1.StatusResponse` that show the progress of downloads.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, repeated, tag = "2")]
    transfers: Vec<Transfer>,
}

#[derive(Clone, PartialEq, Message)]
struct Transfer {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(int64, tag = "4")]
    current: i64,
}

/// Returns the ID of the built image, which has `labels` and no name.
pub(crate) async fn fetch_base_layers(
    engine: &Engine,
    reference: &str,
    logins: HashMap<String, DockerCredentials>,
    labels: &HashMap<&str, String>,
) -> Result<String, Error> {
    let session =
        Session::open(engine, SessionCredentials { logins, ..SessionCredentials::default() }).await?;
    // BuildKit takes a remote context that is no archive for the Dockerfile.
    let dockerfile = Bytes::from(format!("FROM {reference}\n"));
    let context = context_server::serve(stream::iter([Ok(dockerfile)]).boxed()).await?;
    let query = serde_urlencoded::to_string([
        ("version", "2"),
        ("session", session.id()),
        ("remote", &context.url),
        ("labels", &serde_json::to_string(labels)?),
        ("ulimits", NO_OPEN_FILES),
    ]);
    let uri = format!("/build?{}", query.map_err(io_error)?);

    let mut image_id = None;
    let mut transfers = BTreeMap::new();
    let progress = Notify::new();
    let build = send_build(engine, &uri, stream::empty().boxed(), |line| {
        image_id = line.aux["ID"].as_str().map(str::to_owned).or(image_id.take());
        let bytes = STANDARD.decode(line.aux.as_str().unwrap_or_default()).unwrap_or_default();
        for Transfer { id, current } in StatusResponse::decode(&*bytes).unwrap_or_default().transfers {
            if transfers.insert(id, current) != Some(current) {
                progress.notify_one();
            }
        }
        Ok(())
    });
    let stall = async { while timeout(STALL_TIMEOUT, progress.notified()).await.is_ok() {} };
    tokio::select! {
        result = build => result?,
        () = stall => {
            let error = format!("the registry did not respond for {}s", STALL_TIMEOUT.as_secs());
            return Err(Error::DockerStreamError { error });
        }
    }
    image_id.ok_or_else(|| io_error("the engine did not report an image ID"))
}
