//! An image registry on the engine's own bridge. A preview may not use one on the loopback interface.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;

use crate::support::Fixture;

pub(crate) const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
const INDEX_TYPE: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG_TYPE: &str = "application/vnd.docker.container.image.v1+json";
const LAYER_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

/// Media types and contents by digest or tag, which is the last segment of a request's path.
type Blobs = Mutex<BTreeMap<String, (&'static str, Bytes)>>;

pub(crate) struct Registry {
    repository: String,
    blobs: Arc<Blobs>,
    /// The only layer of all images.
    layer: Vec<u8>,
}

impl Registry {
    pub(crate) async fn start(fixture: &Fixture) -> Self {
        let bridge = fixture.docker.inspect_network("bridge", None).await.expect("a bridge");
        let config = bridge.ipam.and_then(|ipam| ipam.config?.into_iter().next()).expect("a subnet");
        let subnet: ipnet::IpNet = config.subnet.expect("a subnet").parse().expect("a valid subnet");
        let gateway = subnet.hosts().next().expect("an address");
        let listener = TcpListener::bind((gateway, 0)).await.expect("bound");
        let repository = format!("{}/base", listener.local_addr().expect("an address"));
        let blobs = Arc::<Blobs>::default();
        let served = Arc::clone(&blobs);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let blobs = Arc::clone(&served);
                let service = service_fn(move |request| std::future::ready(respond(&blobs, &request)));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        header.set_mode(0o644);
        header.set_size(fixture.cluster.len() as u64);
        archive.append_data(&mut header, "base", fixture.cluster.as_bytes()).expect("appended");
        Self { repository, blobs, layer: archive.into_inner().expect("packed") }
    }

    /// Adds an image, and returns its entry for an index. Each `compression` gives the same layer another digest.
    pub(crate) fn add_image(&self, triggers: &[&str], compression: Compression) -> Value {
        let mut encoder = GzEncoder::new(Vec::new(), compression);
        encoder.write_all(&self.layer).expect("compressed");
        let layer = self.add(LAYER_TYPE, encoder.finish().expect("compressed"));
        let config = json!({
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": { "OnBuild": triggers },
            "rootfs": { "type": "layers", "diff_ids": [digest(&self.layer)] },
            "history": [{ "created_by": "test" }],
        });
        let config = self.add(CONFIG_TYPE, config.to_string().into());
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer] });
        let mut entry = self.add(MANIFEST_TYPE, manifest.to_string().into());
        entry["platform"] = json!({ "os": "linux", "architecture": ARCHITECTURE });
        entry
    }

    /// Points `tag` to an index of `entries`, and returns the image's name.
    pub(crate) fn publish(&self, fixture: &mut Fixture, tag: &str, entries: &[Value]) -> String {
        let index = json!({ "schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": entries }).to_string();
        self.add(INDEX_TYPE, index.clone().into());
        let name = format!("{}:{tag}", self.repository);
        fixture
            .foreign_images
            .extend([name.clone(), format!("{}@{}", self.repository, digest(index.as_bytes()))]);
        self.blobs.lock().insert(tag.to_owned(), (INDEX_TYPE, index.into()));
        name
    }

    /// Returns the blob's descriptor.
    fn add(&self, media_type: &'static str, content: Vec<u8>) -> Value {
        let descriptor =
            json!({ "mediaType": media_type, "digest": digest(&content), "size": content.len() });
        self.blobs.lock().insert(digest(&content), (media_type, content.into()));
        descriptor
    }
}

fn respond<B>(blobs: &Blobs, request: &Request<B>) -> Result<Response<Full<Bytes>>, Infallible> {
    let name = request.uri().path().rsplit('/').next().unwrap_or_default();
    let blob = blobs.lock().get(name).cloned();
    let status = if blob.is_some() || name.is_empty() { 200 } else { 404 };
    let (media_type, content) = blob.unwrap_or_default();
    let response = Response::builder().status(status).header("content-type", media_type);
    let response =
        response.header("docker-content-digest", digest(&content)).header("content-length", content.len());
    Ok(response.body(Full::new(content)).expect("a valid response"))
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}
