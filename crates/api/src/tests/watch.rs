use futures_util::StreamExt;
use temps_core::command::Command;
use temps_core::model::DeploymentId;
use temps_wire::client::ClientError;
use temps_wire::proto::EventId;
use tokio::time::timeout;

use super::cluster::{Cluster, deploy};
use super::timers::HANG_TIMEOUT;

#[tokio::test]
async fn watch_yields_each_event_once_and_ends_with_deployment() {
    let cluster = Cluster::start(1).await;
    let number = deploy(&cluster.client(), "v1").await;
    let mut event_stream = cluster.client().watch_deployment(number, None);
    let first_event = timeout(HANG_TIMEOUT, event_stream.next()).await.unwrap().unwrap().unwrap();
    assert_eq!((first_event.kind.as_str(), first_event.deployment), ("accepted", Some(number)));

    // Unrelated log entries wake the watcher but produce no events.
    cluster.write(Command::CreateProject { name: "other".to_owned() }).await;
    cluster.write(Command::Cancel { deployment: DeploymentId(number), basis: None }).await;
    let last_event = timeout(HANG_TIMEOUT, event_stream.next()).await.unwrap().unwrap().unwrap();
    assert_eq!((last_event.kind.as_str(), last_event.text.as_str()), ("ended", "Cancelled."));
    assert!(timeout(HANG_TIMEOUT, event_stream.next()).await.unwrap().is_none());

    let remaining_events: Vec<_> = cluster.client().watch_deployment(number, first_event.id).collect().await;
    assert_eq!(remaining_events, [Ok(last_event.clone())]);
    let later_events: Vec<_> = cluster.client().watch_deployment(number, last_event.id).collect().await;
    assert!(later_events.is_empty());
    let max_event_id = EventId { index: u64::MAX, place: u32::MAX };
    assert!(cluster.client().watch_deployment(number, Some(max_event_id)).next().await.is_none());
}

#[tokio::test]
async fn watch_resumes_on_another_node() {
    let mut cluster = Cluster::start(2).await;
    let number = deploy(&cluster.client(), "v1").await;
    let client = cluster.client();
    let mut event_stream = client.watch_deployment(number, None);
    let first_event = timeout(HANG_TIMEOUT, event_stream.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(first_event.kind, "accepted");
    cluster.nodes[0].stop().await;
    cluster.write(Command::Cancel { deployment: DeploymentId(number), basis: None }).await;
    let remaining_events: Vec<_> = timeout(HANG_TIMEOUT, event_stream.collect()).await.unwrap();
    let kinds: Vec<_> = remaining_events.into_iter().map(|event| event.unwrap().kind).collect();
    assert_eq!(kinds, ["ended"]);
    assert_eq!(client.endpoint(), Some(cluster.nodes[1].address.as_str()));
}

#[tokio::test]
async fn watch_fails_for_unknown_deployment_or_unreachable_cluster() {
    let mut cluster = Cluster::start(1).await;
    let result = cluster.client().watch_deployment(9, None).next().await.unwrap();
    assert_eq!(result, Err(ClientError::NotFound { message: "there is no deployment #9".to_owned() }));
    let number = deploy(&cluster.client(), "v1").await;
    let mut event_stream = cluster.client().watch_deployment(number, None);
    event_stream.next().await.unwrap().unwrap();
    cluster.nodes[0].stop().await;
    let result = timeout(HANG_TIMEOUT, event_stream.next()).await.unwrap().unwrap();
    assert!(matches!(result, Err(ClientError::Unreachable { .. })), "{result:?}");
    assert!(event_stream.next().await.is_none());
}
