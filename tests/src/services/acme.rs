//! Runs Pebble (Debian's ACME test server) and its catch-all DNS server on loopback.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::json;

use crate::clients::http_client::HttpClient;
use crate::cluster::node::free_addresses;
use crate::error::{Context, Result, TestError};
use crate::wait;

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A running ACME server, killed on drop.
#[derive(Debug)]
pub struct Pebble {
    /// The ACME directory URL.
    pub directory_url: String,
    /// Path of the root certificate that verifies Pebble's own HTTPS endpoint.
    pub server_ca_path: PathBuf,
    /// The root CA of the certificates that Pebble issues, as PEM.
    pub issuer_root_pem: String,
    children: Vec<Child>,
}

impl Pebble {
    /// Starts Pebble. It validates challenges on the given loopback ports and issues certificates that last
    /// for `validity`.
    ///
    /// # Errors
    /// Fails if Pebble is not installed or does not start.
    pub fn start(parent: &Path, http_port: u16, https_port: u16, validity: Duration) -> Result<Self> {
        Self::launch(parent, (http_port, https_port), validity, None)
    }

    /// Starts Pebble for DNS challenges only, resolving names through `dns_server`.
    ///
    /// # Errors
    /// Fails if Pebble is not installed or does not start.
    pub fn start_with_dns(parent: &Path, dns_server: SocketAddr) -> Result<Self> {
        Self::launch(parent, (9, 9), Duration::from_secs(3_600), Some(dns_server))
    }

    fn launch(
        parent: &Path,
        (http_port, https_port): (u16, u16),
        validity: Duration,
        dns_server: Option<SocketAddr>,
    ) -> Result<Self> {
        let dir = parent.join("pebble");
        fs::create_dir_all(&dir)?;
        let root_pem = write_server_cert(&dir)?;
        let [listen, management, dns, dns_management] = free_addresses()?;
        let config = json!({ "pebble": {
            "listenAddress": listen.to_string(),
            "managementListenAddress": management.to_string(),
            "certificate": dir.join("own.pem"),
            "privateKey": dir.join("own.key"),
            "httpPort": http_port,
            "tlsPort": https_port,
            "ocspResponderURL": "",
            "externalAccountBindingRequired": false,
            "certificateValidityPeriod": validity.as_secs(),
        }});
        fs::write(dir.join("config.json"), serde_json::to_vec(&config)?)?;
        let mut pebble = Self {
            directory_url: format!("https://localhost:{}/dir", listen.port()),
            server_ca_path: dir.join("root.pem"),
            issuer_root_pem: String::new(),
            children: Vec::new(),
        };
        let (local_dns, dns_management) = (dns.to_string(), dns_management.to_string());
        let dns_addr = dns_server.map_or_else(|| local_dns.clone(), |server| server.to_string());
        let resolver_args: [&str; 12] = [
            "-dns01",
            &local_dns,
            "-management",
            &dns_management,
            "-defaultIPv4",
            "127.0.0.1",
            "-defaultIPv6",
            "",
            "-http01",
            "",
            "-https01",
            "",
        ];
        pebble.spawn(&dir, "pebble-challtestsrv", &[&resolver_args[..], &["-tlsalpn01", ""]].concat())?;
        let config_path = dir.join("config.json");
        pebble.spawn(
            &dir,
            "pebble",
            &["-config", &config_path.to_string_lossy(), "-dnsserver", &dns_addr],
        )?;
        pebble.issuer_root_pem = wait::find("the ACME server to respond", START_TIMEOUT, || {
            let mut client = HttpClient::connect_tls(management, "localhost", &root_pem).ok()?;
            client.get("/roots/0").ok().filter(|page| page.status == 200).map(|page| page.text())
        })?;
        Ok(pebble)
    }

    fn spawn(&mut self, dir: &Path, program: &str, arguments: &[&str]) -> Result {
        let log = File::create(dir.join(format!("{program}.log")))?;
        let spawn_result = Command::new(program)
            .args(arguments)
            .env("PEBBLE_VA_NOSLEEP", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        match spawn_result {
            Ok(child) => self.children.push(child),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(TestError::new(format!("{program} is not installed (Debian's package pebble)")));
            }
            Err(error) => return Err(error).context(program),
        }
        Ok(())
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes the certificate for Pebble's HTTPS endpoint and returns its root as PEM.
fn write_server_cert(dir: &Path) -> Result<String> {
    let [cert, key, root] = generate_certificate(&["localhost"])?;
    fs::write(dir.join("own.pem"), cert)?;
    fs::write(dir.join("own.key"), key)?;
    fs::write(dir.join("root.pem"), &root)?;
    Ok(root)
}

/// Generates a certificate for `names`, signed by a new CA. Returns the chain, the key and the CA certificate
/// as PEM.
///
/// # Errors
/// Fails if key generation or signing fails.
pub fn generate_certificate(names: &[&str]) -> Result<[String; 3]> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // OpenSSL takes a certificate with the name of its issuer for self-signed.
    params.distinguished_name.push(rcgen::DnType::CommonName, "Test root");
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let root = params.self_signed(&key)?.pem();
    let issuer = Issuer::new(params, key);
    let leaf_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    let certificate = CertificateParams::new(names)?.signed_by(&leaf_key, &issuer)?;
    Ok([certificate.pem(), leaf_key.serialize_pem(), root])
}
