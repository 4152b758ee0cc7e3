use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use hyper_util::rt::TokioIo;
use temps_core::model::{ClusterState, NodeId};
use temps_identity::CLUSTER_DNS_NAME;
use temps_identity::tls::pinned_client_config;
use temps_wire::peers::Peers;
use temps_wire::proto::peer_client::PeerClient;
use temps_wire::proto::{
    ArchiveMessage, ArtifactChunk, BuildLinesRequest, CommandInput, FetchArtifactRequest, FindImageRequest,
    InstanceLogsRequest, NodeHistoryRequest, StartCommand,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Response, Status};

use super::cluster::{Cluster, digest, issue_identity};
use super::timers::HANG_TIMEOUT;
use crate::backends::Artifacts;

/// Opens a gRPC channel without a client certificate.
pub(super) async fn anonymous_channel(cluster: &Cluster) -> Channel {
    let address = cluster.nodes[0].address.clone();
    let tls_config = pinned_client_config(cluster.admin_token.fingerprint()).unwrap();
    let connector = tower::service_fn(move |_: Uri| {
        let (address, tls) = (address.clone(), TlsConnector::from(Arc::clone(&tls_config)));
        async move {
            let tcp_stream = TcpStream::connect(address).await?;
            let name = rustls_pki_types::ServerName::try_from(CLUSTER_DNS_NAME).unwrap();
            Ok::<_, std::io::Error>(TokioIo::new(tls.connect(name, tcp_stream).await?))
        }
    });
    Endpoint::from_static("http://cluster.temps.internal").connect_with_connector(connector).await.unwrap()
}

/// Calls each peer RPC and returns its status code.
async fn call_all_rpcs(client: &mut PeerClient<Channel>) -> Vec<(&'static str, Code)> {
    fn status_code<T>(result: Result<Response<T>, Status>) -> Code {
        result.map_or_else(|status| status.code(), |_| Code::Ok)
    }
    let chunk = ArtifactChunk::default();
    vec![
        ("fetch_artifact", status_code(client.fetch_artifact(FetchArtifactRequest::default()).await)),
        ("store_artifact", status_code(client.store_artifact(stream::iter([chunk])).await)),
        ("build_lines", status_code(client.build_lines(BuildLinesRequest::default()).await)),
        ("node_history", status_code(client.node_history(NodeHistoryRequest::default()).await)),
        ("find_image", status_code(client.find_image(FindImageRequest::default()).await)),
        ("search_logs", status_code(client.search_logs(ArchiveMessage::default()).await)),
        ("count_paths", status_code(client.count_paths(ArchiveMessage::default()).await)),
        ("instance_logs", status_code(client.instance_logs(InstanceLogsRequest::default()).await)),
    ]
}

#[tokio::test]
async fn peer_rpcs_require_node_certificate() {
    let cluster = Cluster::start(1).await;
    let mut anonymous_client = PeerClient::new(anonymous_channel(&cluster).await);
    for (rpc, code) in call_all_rpcs(&mut anonymous_client).await {
        assert_eq!(code, Code::Unauthenticated, "{rpc}");
    }
}

#[tokio::test]
async fn rejects_peers_with_unknown_keys() {
    // Node IDs 1 to 5 belonged to removed nodes, so this test's only node gets ID 6.
    let mut state = ClusterState::default();
    state.last_ids.node = 5;
    let cluster = Cluster::start_from(1, state).await;
    let address = &cluster.nodes[0].address;
    let issuer = &cluster.nodes[0].identity;
    let removed_node = Peers::new(&issue_identity(issuer, NodeId(3)));
    for (rpc, code) in call_all_rpcs(&mut removed_node.client(NodeId(1), address)).await {
        assert_eq!(code, Code::PermissionDenied, "{rpc}");
    }
    let unregistered_node = Peers::new(&issue_identity(issuer, NodeId(7)));
    let result = unregistered_node.client(NodeId(1), address).build_lines(BuildLinesRequest::default()).await;
    assert_eq!(result.err().unwrap().code(), Code::Unavailable, "a node not yet in the state should retry");
    // A removed node still has the CA key and can issue itself a certificate.
    let impostor_node = Peers::new(&issue_identity(issuer, NodeId(6)));
    for (rpc, code) in call_all_rpcs(&mut impostor_node.client(NodeId(1), address)).await {
        assert_eq!(code, Code::PermissionDenied, "{rpc}");
    }
}

#[tokio::test]
async fn rejects_path_as_digest() {
    let cluster = Cluster::start(2).await;
    let mut client = Peers::new(&cluster.nodes[1].identity).bulk_client(NodeId(1), &cluster.nodes[0].address);
    let request = FetchArtifactRequest { digest: "../../../../etc/passwd".to_owned(), ..Default::default() };
    assert_eq!(client.fetch_artifact(request).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn asking_for_the_header_of_an_artifact_transfers_no_content() {
    let cluster = Cluster::start(2).await;
    let content = stream::iter([Ok(Bytes::from_static(b"content"))]).boxed();
    cluster.nodes[0].artifacts.store(&digest("content"), 7, content).await.unwrap();
    let mut client = Peers::new(&cluster.nodes[1].identity).bulk_client(NodeId(1), &cluster.nodes[0].address);
    let request = FetchArtifactRequest { digest: digest("content"), header_only: true, ..Default::default() };
    let mut chunks = client.fetch_artifact(request).await.unwrap().into_inner();
    let header = chunks.message().await.unwrap().unwrap();
    assert_eq!((header.bytes, header.data.len()), (7, 0));
    assert!(chunks.message().await.unwrap().is_none());
}

#[tokio::test]
async fn limits_each_peer_to_two_concurrent_artifact_reads() {
    let cluster = Cluster::start(3).await;
    // Use an artifact that is too large to fit in the connection's buffers, so that an unread stream blocks.
    let large_content: Bytes = vec![7; 32 << 20].into();
    let large_digest = digest("large");
    let content = stream::iter([Ok(large_content.clone())]).boxed();
    cluster.nodes[0].artifacts.store(&large_digest, large_content.len() as u64, content).await.unwrap();
    let address = &cluster.nodes[0].address;
    let open_stream = async |node: usize| {
        let request = FetchArtifactRequest { digest: large_digest.clone(), ..Default::default() };
        let mut client = Peers::new(&cluster.nodes[node].identity).bulk_client(NodeId(1), address);
        let mut chunks = client.fetch_artifact(request).await.unwrap().into_inner();
        // The header chunk is sent immediately, even if the download limit has been reached.
        let header = chunks.message().await.unwrap().unwrap();
        assert_eq!((header.digest, header.bytes), (large_digest.clone(), large_content.len() as u64));
        chunks
    };
    let (mut first_stream, mut second_stream, mut third_stream) =
        (open_stream(1).await, open_stream(1).await, open_stream(1).await);
    assert!(
        first_stream.message().await.unwrap().is_some() && second_stream.message().await.unwrap().is_some()
    );
    let mut other_node_stream = open_stream(2).await;
    assert!(other_node_stream.message().await.unwrap().is_some(), "the limit is per node");
    let blocked_read_result = tokio::time::timeout(Duration::from_millis(200), third_stream.message()).await;
    assert!(blocked_read_result.is_err(), "the third stream should wait for a permit");
    drop(first_stream);
    let mut remaining_bytes = large_content.len();
    while let Some(chunk) = third_stream.message().await.unwrap() {
        remaining_bytes -= chunk.data.len();
    }
    assert_eq!(remaining_bytes, 0);
    drop(second_stream);
}

/// The commands echo their input, so unread output fills the windows of both directions.
#[tokio::test]
async fn unread_streams_do_not_block_others_on_their_connection() {
    static PART: Bytes = Bytes::from_static(&[7; 1 << 16]);
    const PART_COUNT: usize = 256;
    let cluster = Cluster::start(2).await;
    let client = Peers::new(&cluster.nodes[1].identity).follow_client(NodeId(1), &cluster.nodes[0].address);
    let echo = async || {
        let start = CommandInput { start: Some(StartCommand::default()), ..CommandInput::default() };
        let parts =
            stream::repeat(CommandInput { typed: PART.clone(), ..CommandInput::default() }).take(PART_COUNT);
        client.clone().run_command(stream::iter([start]).chain(parts)).await.unwrap().into_inner()
    };
    let read_last_stream = async {
        let _unread_streams = futures_util::future::join_all((0..8).map(|_| echo())).await;
        echo().await.filter(|output| std::future::ready(output.as_ref().unwrap().text == PART)).count().await
    };
    assert_eq!(tokio::time::timeout(HANG_TIMEOUT, read_last_stream).await, Ok(PART_COUNT));
}
