//! An image registry that can withhold the top layers of its images, so that a pull stops halfway.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread;

use parking_lot::{Mutex, RwLock};
use serde_json::{Value, json};

use crate::error::{Result, TestError};
use crate::machine::NetNamespace;

const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const LIST_TYPE: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const CONFIG_TYPE: &str = "application/vnd.docker.container.image.v1+json";
const LAYER_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar";
const GZIP_LAYER_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Serves until it is dropped.
#[derive(Debug)]
pub struct Registry {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The blobs by digest or tag, which is the last segment of a request's path.
    blobs: Mutex<BTreeMap<String, Blob>>,
    /// Write-locked while responses are withheld.
    gate: RwLock<()>,
}

#[derive(Clone, Debug, Default)]
struct Blob {
    media_type: &'static str,
    digest: String,
    content: Vec<u8>,
    is_withheld: bool,
}

impl Registry {
    /// Starts the registry in the machine's own namespace, because an engine requires TLS except on its loopback
    /// interface.
    pub fn start(netns: &NetNamespace) -> Result<Self> {
        let listener = netns.listen()?;
        let address = (netns.address(), listener.local_addr()?.port()).into();
        let registry = Self { address, shared: Arc::default() };
        registry.insert("gate", Blob { is_withheld: true, ..Blob::default() });
        let shared = Arc::downgrade(&registry.shared);
        thread::spawn(move || {
            for (stream, shared) in listener.incoming().map_while(|stream| stream.ok().zip(shared.upgrade()))
            {
                thread::spawn(move || respond(&stream, &shared));
            }
        });
        Ok(registry)
    }

    /// Adds an image with an uncompressed layer for each file, and returns its reference.
    pub fn add_image(&self, tag: &str, files: &[(&str, &[u8])]) -> Result<String> {
        self.add_image_with_config(tag, files, &json!({}))
    }

    /// Like [`Self::add_image`], with settings such as `Cmd` and `ExposedPorts`.
    pub fn add_image_with_config(
        &self,
        tag: &str,
        files: &[(&str, &[u8])],
        config: &Value,
    ) -> Result<String> {
        Ok(self.add_tag(tag, self.add_manifest(files, LAYER_TYPE, config)?))
    }

    /// Like [`Self::add_image`], but as public images are: compressed, and listed with another platform.
    pub fn add_multi_platform_image(&self, tag: &str, files: &[(&str, &[u8])]) -> Result<String> {
        let for_platform = |files, architecture: &str| {
            let mut descriptor = self.add_blob(self.add_manifest(files, GZIP_LAYER_TYPE, &json!({}))?);
            descriptor["platform"] = json!({ "os": "linux", "architecture": architecture });
            Ok::<_, TestError>(descriptor)
        };
        let other_files: &[(&str, &[u8])] = &[("other", b"")];
        let manifests = [for_platform(files, ARCHITECTURE)?, for_platform(other_files, "s390x")?];
        let list = json!({ "schemaVersion": 2, "mediaType": LIST_TYPE, "manifests": manifests });
        Ok(self.add_tag(tag, Blob::new(LIST_TYPE, list.to_string().into())?))
    }

    /// Adds the blobs of an image, and returns its manifest.
    fn add_manifest(
        &self,
        files: &[(&str, &[u8])],
        layer_type: &'static str,
        config: &Value,
    ) -> Result<Blob> {
        let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
        for (name, content) in files {
            let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, *content)?;
            let mut layer = Blob::new(layer_type, archive.into_inner()?)?;
            diff_ids.push(layer.digest.clone());
            if layer_type == GZIP_LAYER_TYPE {
                layer = Blob::new(layer_type, filter(&["gzip", "--fast", "--no-name"], &layer.content)?)?;
            }
            layers.push(self.add_blob(Blob { is_withheld: layers.len() + 1 == files.len(), ..layer }));
        }
        let config = json!({
            "architecture": ARCHITECTURE,
            "os": "linux",
            "config": config,
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        let config = self.add_blob(Blob::new(CONFIG_TYPE, config.to_string().into())?);
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers });
        Blob::new(MANIFEST_TYPE, manifest.to_string().into())
    }

    /// Returns the image's reference.
    fn add_tag(&self, tag: &str, manifest: Blob) -> String {
        self.insert(tag, manifest.clone());
        self.add_blob(manifest);
        format!("127.0.0.1:{}/test:{tag}", self.address.port())
    }

    /// Returns a URL for containers, whose response is withheld like a top layer.
    #[must_use]
    pub fn gate_url(&self) -> String {
        format!("http://{}/gate", self.address)
    }

    /// Withholds the second half of each top layer until `work` returns.
    pub fn withhold_during<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard = self.shared.gate.write();
        work()
    }

    /// Returns the blob's descriptor.
    fn add_blob(&self, blob: Blob) -> Value {
        let descriptor =
            json!({ "mediaType": blob.media_type, "digest": blob.digest, "size": blob.content.len() });
        self.insert(&blob.digest.clone(), blob);
        descriptor
    }

    fn insert(&self, name: &str, blob: Blob) {
        self.shared.blobs.lock().insert(name.to_owned(), blob);
    }
}

impl Blob {
    fn new(media_type: &'static str, content: Vec<u8>) -> Result<Self> {
        let digest = format!("sha256:{:.64}", String::from_utf8_lossy(&filter(&["sha256sum"], &content)?));
        Ok(Self { media_type, digest, content, is_withheld: false })
    }
}

/// Returns what a command prints for `input`.
fn filter(command: &[&str], input: &[u8]) -> Result<Vec<u8>> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, input)?;
    let output = Command::new(command[0]).args(&command[1..]).stdin(file.reopen()?).output()?;
    crate::check!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

fn respond(mut stream: &TcpStream, shared: &Shared) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    // Reject anything but plain HTTP, because an engine tries TLS first.
    if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let head: String = reader.lines().map_while(io::Result::ok).take_while(|line| !line.is_empty()).collect();
    let name = head.split(' ').nth(1).and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let blob = shared.blobs.lock().get(name).cloned();
    let Blob { media_type, digest, content, is_withheld } = blob.unwrap_or_default();
    let mut response = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {media_type}\r\nDocker-Content-Digest: {digest}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        content.len()
    )
    .into_bytes();
    response.extend_from_slice(if head.starts_with("HEAD") { &[] } else { &content });
    let (first_half, second_half) = response.split_at(response.len() / 2);
    stream.write_all(first_half)?;
    if is_withheld {
        drop(shared.gate.read());
    }
    stream.write_all(second_half)
}
