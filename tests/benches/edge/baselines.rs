//! Runs the upstream application and the baseline proxies, nginx and haproxy.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use temps_core::routing::table::ServerCertificate;
use temps_tests::error::{Context, Result};
use temps_tests::wait;

use super::load::Ports;
use super::{ON_CLIENT_CORE, certificates};
use crate::child::ChildGuard;

/// The headers that the baseline proxies add. The edge always adds the full set.
#[derive(Clone, Copy)]
pub(super) enum ForwardedHeaderSet {
    /// `X-Forwarded-For`, `-Proto` and `-Host`.
    Standard,
    /// The standard headers plus `X-Forwarded-Port`, `X-Real-IP` and `X-Request-Id`, which is also added to
    /// responses.
    All,
}

/// The upstream application (served by nginx) and the baseline proxies in front of it.
pub(super) struct BaselineProxies {
    directory: TempDir,
    pub(super) app_ports: Ports,
    pub(super) nginx_ports: Ports,
    pub(super) haproxy_ports: Ports,
    /// The certificate that all proxies present to TLS clients.
    pub(super) certificate: ServerCertificate,
    child_processes: Vec<ChildGuard>,
}

impl BaselineProxies {
    /// `launcher` is the command prefix that runs each proxy.
    pub(super) fn start(headers: ForwardedHeaderSet, launcher: &[&str]) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("temps-bench-").tempdir()?;
        let dir = directory.path().to_owned();
        let [nginx_ports, haproxy_ports] = [Ports::allocate()?, Ports::allocate()?];
        let app_port = crate::ports::allocate()?.port();
        let certificate = certificates::self_signed_certificate("app0.test")?;
        fs::write(dir.join("chain.pem"), &certificate.chain)?;
        fs::write(dir.join("key.pem"), &certificate.key)?;
        fs::write(dir.join("both.pem"), format!("{}{}", certificate.chain, certificate.key))?;
        fs::create_dir_all(dir.join("files"))?;
        fs::write(dir.join("files/large"), vec![b'x'; 100 * 1024])?;
        let files = [
            ("application.conf", nginx_conf(&dir, "application", &application_conf(&dir, app_port))),
            ("nginx.conf", nginx_conf(&dir, "nginx", &proxy_conf(&dir, nginx_ports, app_port, headers))),
            ("haproxy.cfg", haproxy_conf(&dir, haproxy_ports, app_port, headers)),
        ];
        for (name, text) in &files {
            fs::write(dir.join(name), text)?;
        }
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let prefix = format!("{}/", dir.display());
        let nginx_command = |name: &str| {
            ["nginx", "-p", &prefix, "-e", "stderr", "-c"]
                .map(str::to_owned)
                .into_iter()
                .chain([path(name)])
                .collect()
        };
        let commands: [(&[&str], Vec<String>); 3] = [
            (ON_CLIENT_CORE, nginx_command("application.conf")),
            (launcher, nginx_command("nginx.conf")),
            (launcher, vec!["haproxy".to_owned(), "-db".to_owned(), "-f".to_owned(), path("haproxy.cfg")]),
        ];
        let mut child_processes = Vec::new();
        for (n, (launcher, args)) in commands.iter().enumerate() {
            child_processes.push(ChildGuard::start(launcher, args, &dir.join(format!("{n}.log")))?);
        }
        for (n, port) in [app_port, nginx_ports.http, haproxy_ports.http].into_iter().enumerate() {
            wait::until("a proxy to listen", Duration::from_secs(60), || {
                TcpStream::connect(("127.0.0.1", port)).is_ok()
            })
            .with_log(&dir.join(format!("{n}.log")))?;
        }
        // The application does not serve TLS.
        let app_ports = Ports { http: app_port, https: app_port };
        Ok(Self { directory, app_ports, nginx_ports, haproxy_ports, certificate, child_processes })
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.directory.path().to_owned()
    }

    pub(super) fn nginx_pid(&self) -> u32 {
        self.child_processes[1].child.id()
    }

    pub(super) fn haproxy_pid(&self) -> u32 {
        self.child_processes[2].child.id()
    }
}

/// Attaches a program's log to an error.
trait WithLog {
    fn with_log(self, log: &Path) -> Result;
}

impl WithLog for Result {
    fn with_log(self, log: &Path) -> Result {
        self.context(fs::read_to_string(log).unwrap_or_default())
    }
}

impl Ports {
    pub(super) fn allocate() -> Result<Self> {
        Ok(Self { http: crate::ports::allocate()?.port(), https: crate::ports::allocate()?.port() })
    }
}

/// Returns an nginx configuration for a single foreground process with no access log and effectively
/// unlimited keep-alive.
fn nginx_conf(dir: &Path, name: &str, http_block: &str) -> String {
    let dir = dir.display();
    format!(
        "daemon off; master_process off; worker_processes 1; pid {dir}/{name}.pid; error_log stderr crit;\n\
         events {{ worker_connections 8192; }}\n\
         http {{\n\
         access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;\n\
         client_body_temp_path {dir}/{name}-body; proxy_temp_path {dir}/{name}-proxy;\n\
         fastcgi_temp_path {dir}/{name}-fastcgi; uwsgi_temp_path {dir}/{name}-uwsgi; scgi_temp_path {dir}/{name}-scgi;\n\
         {http_block}\n}}\n"
    )
}

fn application_conf(dir: &Path, port: u16) -> String {
    let small_body = "x".repeat(100);
    format!(
        "sendfile on; tcp_nopush on; open_file_cache max=10;\n\
         server {{ listen 127.0.0.1:{port} backlog=4096; root {}/files;\n\
         location = /small {{ return 200 \"{small_body}\"; }} }}",
        dir.display()
    )
}

/// Returns the nginx proxy configuration, with upstream keep-alive as its manual recommends.
fn proxy_conf(dir: &Path, ports: Ports, app_port: u16, headers: ForwardedHeaderSet) -> String {
    let extra_headers = match headers {
        ForwardedHeaderSet::Standard => "",
        ForwardedHeaderSet::All => {
            "proxy_set_header X-Forwarded-Port $server_port; proxy_set_header X-Real-IP $remote_addr;\n\
             proxy_set_header X-Request-Id $request_id; add_header X-Request-Id $request_id;"
        }
    };
    let (Ports { http, https }, dir) = (ports, dir.display());
    format!(
        "upstream app {{ server 127.0.0.1:{app_port}; keepalive 256; keepalive_requests 1000000000; }}\n\
         ssl_certificate {dir}/chain.pem; ssl_certificate_key {dir}/key.pem;\n\
         ssl_protocols TLSv1.2 TLSv1.3;\n\
         server {{ listen 127.0.0.1:{http} backlog=4096; listen 127.0.0.1:{https} ssl http2 backlog=4096;\n\
         location / {{ proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection \"\";\n\
         proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;\n\
         proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $host; {extra_headers} }} }}"
    )
}

fn haproxy_conf(dir: &Path, ports: Ports, app_port: u16, headers: ForwardedHeaderSet) -> String {
    let extra_headers = match headers {
        ForwardedHeaderSet::Standard => "",
        ForwardedHeaderSet::All => {
            "http-request set-header X-Forwarded-Port %[dst_port]\nhttp-request set-header X-Real-IP %[src]\n\
             unique-id-format %[uuid()]\nunique-id-header X-Request-Id\n\
             http-response set-header X-Request-Id %[unique-id]\n"
        }
    };
    let (Ports { http, https }, dir) = (ports, dir.display());
    format!(
        "global\n    nbthread 1\n    maxconn 8192\n\
         defaults\n    mode http\n    timeout connect 5s\n    timeout client 600s\n    timeout server 600s\n\
         \x20   option forwardfor\n    http-reuse always\n\
         frontend front\n    bind 127.0.0.1:{http} backlog 4096\n\
         \x20   bind 127.0.0.1:{https} backlog 4096 ssl crt {dir}/both.pem alpn h2,http/1.1\n    http-request set-header X-Forwarded-Proto http\n\
         \x20   http-request set-header X-Forwarded-Host %[req.hdr(host)]\n{extra_headers}    default_backend app\n\
         backend app\n    server app 127.0.0.1:{app_port}\n"
    )
}
