//! Puts TLS with a certificate of a private CA in front of a TCP server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::TlsAcceptor;
use tokio_util::io::InspectReader;

use super::acme::generate_certificate;
use crate::error::{Context, Result};

/// Stops when it is dropped.
#[derive(Debug)]
pub struct TlsProxy {
    pub address: SocketAddr,
    /// In PEM.
    pub root_certificate: String,
    response_bytes: Arc<AtomicU64>,
    _runtime: Runtime,
}

impl TlsProxy {
    /// Listens on the IP address of `upstream`.
    pub fn start(upstream: SocketAddr) -> Result<Self> {
        let [certificate, key, root_certificate] = generate_certificate(&[&upstream.ip().to_string()])?;
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).context("certificate")?];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).context("key")?;
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
        let acceptor = TlsAcceptor::from(Arc::new(config.context("TLS")?));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind((upstream.ip(), 0)))?;
        let address = listener.local_addr()?;
        let response_bytes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&response_bytes);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let handshake = acceptor.accept(stream);
                let counter = Arc::clone(&counter);
                let count = move |bytes: &[u8]| _ = counter.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                tokio::spawn(async move {
                    let mut client = handshake.await?;
                    let mut server = InspectReader::new(TcpStream::connect(upstream).await?, count);
                    copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Ok(Self { address, root_certificate, response_bytes, _runtime: runtime })
    }

    /// Returns how many bytes the server has sent so far.
    #[must_use]
    pub fn response_bytes(&self) -> u64 {
        self.response_bytes.load(Ordering::Relaxed)
    }
}
