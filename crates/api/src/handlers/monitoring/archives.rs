//! Asks the nodes' archives of logs, and answers such questions from other nodes.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use temps_core::model::{EnvironmentId, Millis, Node};
use temps_logs::requests::PathRow;
use temps_logs::{Page, Query};
use temps_wire::codec;
use temps_wire::proto::ArchiveMessage;
use temps_wire::proto::peer_client::PeerClient;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use super::history::await_peer_response;
use crate::backends::LogSource;
use crate::context::ApiContext;
use crate::refusal::truncate_message;
use crate::result::{ApiResult, ApiStream};

/// How long a node may take once it has accepted a question.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 256 << 10;
/// The reason for a node that has no archive.
pub(crate) const OLD_VERSION: &str =
    "the node runs an older version, which keeps no history of logs and paths";

type Reply = ApiResult<Response<Streaming<ArchiveMessage>>>;

pub(crate) trait Question: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    type Answer: Serialize + DeserializeOwned + Send;

    fn answer(self, logs: &dyn LogSource) -> impl Future<Output = io::Result<Self::Answer>> + Send;

    fn send(client: PeerClient<Channel>, message: ArchiveMessage) -> impl Future<Output = Reply> + Send;
}

impl Question for Query {
    type Answer = Page;

    async fn answer(self, logs: &dyn LogSource) -> io::Result<Page> {
        logs.search(self).await
    }

    async fn send(mut client: PeerClient<Channel>, message: ArchiveMessage) -> Reply {
        client.search_logs(message).await
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PathQuery {
    pub(crate) environment: EnvironmentId,
    pub(crate) period: Range<Millis>,
}

impl Question for PathQuery {
    type Answer = Vec<PathRow>;

    async fn answer(self, logs: &dyn LogSource) -> io::Result<Vec<PathRow>> {
        logs.count_paths(self.environment, self.period).await
    }

    async fn send(mut client: PeerClient<Channel>, message: ArchiveMessage) -> Reply {
        client.count_paths(message).await
    }
}

/// Asks one node. The error is a user-facing message.
pub(crate) async fn ask<Q: Question>(
    context: &ApiContext,
    node: &Node,
    question: &Q,
) -> Result<Q::Answer, String> {
    let answer = async {
        if node.id == context.ledger.node() {
            return question.clone().answer(&*context.logs).await.map_err(|error| error.to_string());
        }
        let client = context.peers.bulk_client(node.id, &node.control_addr);
        let request = async {
            match Q::send(client, ArchiveMessage { body: codec::encode(question).into() }).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                result => result.map(|response| response.map(Some)),
            }
        };
        let chunks = await_peer_response(node, request).await?.ok_or(OLD_VERSION)?;
        let body = chunks.map_ok(|chunk| Vec::from(chunk.body)).try_concat().await;
        codec::decode(&body.map_err(|status| truncate_message(status.message().to_owned()))?)
            .map_err(|e| e.to_string())
    };
    let timed_out = |_| Err(format!("no result within {} s", ANSWER_TIMEOUT.as_secs()));
    tokio::time::timeout(ANSWER_TIMEOUT, answer).await.unwrap_or_else(timed_out)
}

/// Answers another node. The response begins at once, so that a long search differs from a node that hangs.
pub(crate) fn serve<Q: Question>(
    context: &ApiContext,
    message: &ArchiveMessage,
) -> ApiResult<ApiStream<ArchiveMessage>> {
    let question: Q =
        codec::decode(&message.body).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let logs = Arc::clone(&context.logs);
    let chunks = async move {
        let answer = question.answer(&*logs).await.map_err(|error| Status::internal(error.to_string()))?;
        let body = Bytes::from(codec::encode(&answer));
        let chunks = body.chunks(CHUNK_BYTES).map(|chunk| Ok(ArchiveMessage { body: body.slice_ref(chunk) }));
        ApiResult::Ok(stream::iter(Vec::from_iter(chunks)))
    };
    Ok(stream::once(chunks).try_flatten().boxed())
}
