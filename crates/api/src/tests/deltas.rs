//! Hand-crafted deltas that refer to another project's bundle, exceed their limits, or meet a hung disk.

use std::fs::File;
use std::io::{Read, Seek};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use temps_core::model::{Artifact, NodeId, Source};
use temps_project::Directory;
use temps_project::bundle::{self, Bundle, PackPlan, delta};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{BundleChunk, BundleDeltaChunk, DeployRequest, GetBundleBaseRequest};

use super::cluster::{Cluster, deploy_request_for, digest, send_deploy};
use super::ownership::deployer_clients;

/// Serializes these tests, because all nodes in this process share the permits for deltas.
static ONE_TEST_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Packs a bundle with a large file that is the same in all bundles, and a file that contains `word`.
fn pack(word: &str) -> Bundle {
    let (root, mut content) = (tempfile::tempdir().unwrap(), vec![0; 1_500_000]);
    StdRng::seed_from_u64(1).fill_bytes(&mut content);
    std::fs::write(root.path().join("large"), content).unwrap();
    std::fs::write(root.path().join("word"), word).unwrap();
    bundle::pack(&Directory::local(root.path()), &PackPlan::bundle(), |_, _| ControlFlow::Continue(()))
        .unwrap()
}

fn read(mut file: &File) -> Bytes {
    let mut content = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut content)).unwrap();
    content.into()
}

fn delta_between(base: &Bundle, bundle: &Bundle) -> BundleDeltaChunk {
    let out = tempfile::tempfile().unwrap();
    delta::encode(&bundle.file, &delta::index(&base.file).unwrap(), &out, || Ok(())).unwrap();
    BundleDeltaChunk {
        digest: bundle.digest.clone(),
        bytes: bundle.bytes,
        base: base.digest.clone(),
        data: read(&out),
    }
}

async fn put_delta(client: &Client, chunk: BundleDeltaChunk) -> Result<(), ClientError> {
    client.send(&stream::iter([chunk]), Api::put_bundle_delta).await.map(drop)
}

async fn deploy(client: &Client, project: &str, bundle: &Bundle) -> Result<u64, ClientError> {
    let source = Source::Bundle { bundle: Artifact::bundle(&bundle.digest, bundle.bytes) };
    send_deploy(client, DeployRequest { project: project.to_owned(), ..deploy_request_for(&source) }).await
}

async fn upload_and_deploy(client: &Client, project: &str, bundle: &Bundle) {
    let chunk = BundleChunk { digest: bundle.digest.clone(), bytes: bundle.bytes, data: read(&bundle.file) };
    client.send(&stream::iter([chunk]), Api::put_bundle).await.unwrap();
    deploy(client, project, bundle).await.unwrap();
}

#[tokio::test]
#[ignore = "timed"]
async fn delta_is_given_up_soon_on_a_hung_or_busy_node_timed() {
    let _turn = ONE_TEST_AT_A_TIME.lock().await;
    let (cluster, bundle) = (Cluster::start(2).await, pack("shop"));
    let (client, context) = (cluster.client_for_node(0), &cluster.nodes[1].context);
    upload_and_deploy(&client, "shop", &bundle).await;
    let (state, artifact) = (context.ledger.state(), Artifact::bundle(&bundle.digest, bundle.bytes));
    let is_fetched = async || {
        crate::fetch_as_delta(&state, &context.peers, &context.artifacts, &[NodeId(1)], &artifact)
            .await
            .is_some()
    };
    let request = GetBundleBaseRequest { project: "shop".to_owned() };
    let refusal = async || client.send(&request, Api::get_bundle_base).await.unwrap_err().to_string();

    let hung_disk = cluster.nodes[0].artifacts.disk.lock().await;
    // The fetch must give up within 12 s, well before the 16 s limit of the whole transfer.
    let (fetch, error) = tokio::join!(tokio::time::timeout(Duration::from_secs(12), is_fetched()), refusal());
    assert_eq!(fetch, Ok(false));
    assert!(error.contains("timed out reading the base"), "{error}");
    // Both tasks still hold their permits.
    let error = refusal().await;
    assert!(error.contains("busy with other deltas"), "{error}");
    drop(hung_disk);
    assert!(is_fetched().await);
}

#[tokio::test]
async fn delta_neither_reads_nor_reveals_another_projects_bundle() {
    let _turn = ONE_TEST_AT_A_TIME.lock().await;
    let cluster = Cluster::start(2).await;
    let (admin, client) = (cluster.client(), &deployer_clients(&cluster).await[0]);
    let [shop, bank, next] = ["shop", "bank", "next"].map(pack);
    upload_and_deploy(&admin, "shop", &shop).await;
    upload_and_deploy(&admin, "bank", &bank).await;
    let request = GetBundleBaseRequest { project: "shop".to_owned() };
    assert_eq!(client.send(&request, Api::get_bundle_base).await.unwrap().digest, shop.digest);

    let refusal = async |chunk| put_delta(client, chunk).await.unwrap_err();
    let (own, foreign) = (delta_between(&shop, &next), delta_between(&bank, &next));
    assert_eq!(
        refusal(foreign.clone()).await,
        refusal(BundleDeltaChunk { base: digest("none"), ..foreign }).await
    );
    let claim = BundleDeltaChunk { digest: bank.digest.clone(), bytes: bank.bytes, ..own.clone() };
    assert_eq!(
        refusal(claim.clone()).await,
        refusal(BundleDeltaChunk { digest: digest("none"), ..claim }).await
    );
    deploy(client, "shop", &bank).await.unwrap_err();

    for (bytes, expected) in [(10, "larger than its bundle"), (u64::MAX, "the size must be between")] {
        let error = refusal(BundleDeltaChunk { bytes, ..own.clone() }).await.to_string();
        assert!(error.contains(expected), "{error}");
    }
    put_delta(client, own).await.unwrap();
    deploy(client, "shop", &next).await.unwrap();
}
