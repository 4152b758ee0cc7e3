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

use crate::error::Result;
use crate::machine::{NetNamespace, capture_stdout};

const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";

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

    /// Adds an image with a layer for each file, and returns its reference.
    pub fn add_image(&self, tag: &str, files: &[(&str, &[u8])]) -> Result<String> {
        let mut layers = Vec::new();
        for (name, content) in files {
            let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
            header.set_mode(0o755);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, name, *content)?;
            let layer =
                Blob { is_withheld: layers.len() + 1 == files.len(), ..Blob::new(archive.into_inner()?)? };
            layers.push(self.add_blob("application/vnd.docker.image.rootfs.diff.tar", layer));
        }
        let config = json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": {},
            "rootfs": { "type": "layers", "diff_ids": layers.iter().map(|layer| &layer["digest"]).collect::<Vec<_>>() },
        });
        let config = self.add_blob(
            "application/vnd.docker.container.image.v1+json",
            Blob::new(config.to_string().into())?,
        );
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers });
        let manifest = Blob::new(manifest.to_string().into())?;
        self.insert(tag, manifest.clone());
        self.add_blob(MANIFEST_TYPE, manifest);
        Ok(format!("127.0.0.1:{}/test:{tag}", self.address.port()))
    }

    /// Returns a URL for containers, whose response is withheld like a top layer.
    #[must_use]
    pub fn gate_url(&self) -> String {
        format!("http://{}/gate", self.address)
    }

    /// Withholds the top layers until `work` returns.
    pub fn withhold_during<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard = self.shared.gate.write();
        work()
    }

    /// Returns the blob's descriptor.
    fn add_blob(&self, media_type: &str, blob: Blob) -> Value {
        let descriptor =
            json!({ "mediaType": media_type, "digest": blob.digest, "size": blob.content.len() });
        self.insert(&blob.digest.clone(), blob);
        descriptor
    }

    fn insert(&self, name: &str, blob: Blob) {
        self.shared.blobs.lock().insert(name.to_owned(), blob);
    }
}

impl Blob {
    fn new(content: Vec<u8>) -> Result<Self> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, &content)?;
        let mut command = Command::new("sha256sum");
        command.arg(file.path());
        let digest = format!("sha256:{:.64}", capture_stdout(command, "sha256sum")?);
        Ok(Self { digest, content, is_withheld: false })
    }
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
    let Blob { digest, content, is_withheld } = blob.unwrap_or_default();
    if is_withheld {
        drop(shared.gate.read());
    }
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Type: {MANIFEST_TYPE}\r\nDocker-Content-Digest: {digest}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        content.len()
    )?;
    stream.write_all(if head.starts_with("HEAD") { &[] } else { &content })
}
