//! Runs the application and the proxies that the edge is compared with.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use temps_core::routing::table::ServerCertificate;
use temps_tests::clients::http_client;
use temps_tests::error::{Context, Result};
use temps_tests::wait;

use super::configs::{ForwardedHeaderSet, Setup, Upstream};
use super::edge_pair::REMOTE_HOST;
use super::load::Ports;
use super::{ON_CLIENT_CORE, certificates};
use crate::child::ChildGuard;

/// The application, which nginx serves, and the files that the proxies in front of it share.
pub(super) struct Application {
    pub(super) server: Server,
    /// The certificate that all proxies present to TLS clients.
    pub(super) certificate: ServerCertificate,
    headers: ForwardedHeaderSet,
    directory: TempDir,
}

/// A running program, with the proxy of a second node if it has one.
pub(super) struct Server {
    pub(super) ports: Ports,
    processes: Vec<ChildGuard>,
}

/// One of the methods of [`Setup`].
pub(super) type Program = fn(Setup<'_>) -> Result<Vec<String>>;

pub(super) const NGINX: Program = |setup| setup.nginx();
pub(super) const HAPROXY: Program = |setup| setup.haproxy();
pub(super) const CADDY: Program = |setup| setup.caddy();
pub(super) const TRAEFIK: Program = |setup| setup.traefik();

impl Application {
    pub(super) fn start(headers: ForwardedHeaderSet) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("temps-bench-").tempdir()?;
        let dir = directory.path();
        let certificate = certificates::self_signed_certificate(&["app0.test", REMOTE_HOST])?;
        fs::write(dir.join("chain.pem"), &certificate.chain)?;
        fs::write(dir.join("key.pem"), &certificate.key)?;
        fs::write(dir.join("both.pem"), format!("{}{}", certificate.chain, certificate.key))?;
        fs::create_dir_all(dir.join("files"))?;
        fs::write(dir.join("files/large"), vec![b'x'; 100 * 1024])?;
        fs::write(dir.join("files/page.html"), vec![b'x'; 20_000])?;
        let setup =
            Setup { dir, ports: Ports::allocate()?, upstream: Upstream { port: 0, is_peer: false }, headers };
        let server = Server::start(|setup| setup.application(), setup, ON_CLIENT_CORE)?;
        Ok(Self { server, certificate, headers, directory })
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.directory.path().to_owned()
    }

    /// Starts a proxy in front of the application. `launcher` is the command prefix that runs it.
    pub(super) fn proxy(&self, program: Program, launcher: &[&str]) -> Result<Server> {
        self.proxy_to(Upstream { port: self.server.ports.http, is_peer: false }, program, launcher)
    }

    /// Starts two proxies in a row. Like the second edge, the second one runs on the application's core.
    pub(super) fn proxy_pair(&self, program: Program, launcher: &[&str]) -> Result<Server> {
        let remote = self.proxy(program, ON_CLIENT_CORE)?;
        let mut front =
            self.proxy_to(Upstream { port: remote.ports.https, is_peer: true }, program, launcher)?;
        front.processes.extend(remote.processes);
        Ok(front)
    }

    fn proxy_to(&self, upstream: Upstream, program: Program, launcher: &[&str]) -> Result<Server> {
        let setup =
            Setup { dir: self.directory.path(), ports: Ports::allocate()?, upstream, headers: self.headers };
        Server::start(program, setup, launcher)
    }
}

impl Server {
    fn start(program: Program, setup: Setup<'_>, launcher: &[&str]) -> Result<Self> {
        let log = setup.path("log");
        let process = ChildGuard::start(launcher, &program(setup)?, Path::new(&log))?;
        // Traefik listens before it has its routes, so a connection alone is not enough.
        wait::until("a proxy to respond", Duration::from_secs(60), || {
            let address = ([127, 0, 0, 1], setup.ports.http).into();
            http_client::get(address, "app0.test", "/small").is_ok_and(|page| page.status == 200)
        })
        .context(fs::read_to_string(log).unwrap_or_default())?;
        Ok(Self { ports: setup.ports, processes: vec![process] })
    }

    /// Returns the IDs of its processes, beginning with the one that clients connect to.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(|process| process.child.id()).collect()
    }
}

impl Ports {
    pub(super) fn allocate() -> Result<Self> {
        Ok(Self { http: crate::ports::allocate()?.port(), https: crate::ports::allocate()?.port() })
    }
}
