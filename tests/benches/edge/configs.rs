//! Configures the application and the proxies that the edge is compared with.

use std::fs;
use std::path::Path;

use temps_tests::error::Result;

use super::load::Ports;

/// The headers that nginx and HAProxy add. The edge always adds the full set.
#[derive(Clone, Copy)]
pub(super) enum ForwardedHeaderSet {
    /// `X-Forwarded-For`, `-Proto` and `-Host`.
    Standard,
    /// The standard headers plus `X-Forwarded-Port`, `X-Real-IP` and `X-Request-Id`, which is also added to
    /// responses.
    All,
}

/// Where a proxy sends its requests.
#[derive(Clone, Copy)]
pub(super) struct Upstream {
    pub(super) port: u16,
    /// Whether it is another node's proxy, which is reached over TLS.
    pub(super) is_peer: bool,
}

/// What one program is started with. Its methods write the program's files, and return its command line.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    /// Has the certificate's files and the application's.
    pub(super) dir: &'a Path,
    pub(super) ports: Ports,
    pub(super) upstream: Upstream,
    pub(super) headers: ForwardedHeaderSet,
}

impl Setup<'_> {
    pub(super) fn application(self) -> Result<Vec<String>> {
        let small_body = "x".repeat(100);
        self.nginx_with(&format!(
            "sendfile on; tcp_nopush on; open_file_cache max=10;\n\
             server {{ listen 127.0.0.1:{} backlog=4096; root {}/files;\n\
             location = /small {{ return 200 \"{small_body}\"; }} }}",
            self.ports.http,
            self.dir.display()
        ))
    }

    /// Uses upstream keep-alive, as nginx's manual recommends. nginx 1.22 speaks only HTTP/1.1 to its peer.
    pub(super) fn nginx(self) -> Result<Vec<String>> {
        let extra_headers = match self.headers {
            ForwardedHeaderSet::Standard => "",
            ForwardedHeaderSet::All => {
                "proxy_set_header X-Forwarded-Port $server_port; proxy_set_header X-Real-IP $remote_addr;\n\
                 proxy_set_header X-Request-Id $request_id; add_header X-Request-Id $request_id;"
            }
        };
        let (Ports { http, https }, dir, port) = (self.ports, self.dir.display(), self.upstream.port);
        let scheme = if self.upstream.is_peer { "https" } else { "http" };
        self.nginx_with(&format!(
            "upstream app {{ server 127.0.0.1:{port}; keepalive 256; keepalive_requests 1000000000; }}\n\
             ssl_certificate {dir}/chain.pem; ssl_certificate_key {dir}/key.pem;\n\
             ssl_protocols TLSv1.2 TLSv1.3; proxy_ssl_protocols TLSv1.3;\n\
             server {{ listen 127.0.0.1:{http} backlog=4096; listen 127.0.0.1:{https} ssl http2 backlog=4096;\n\
             location / {{ proxy_pass {scheme}://app; proxy_http_version 1.1; proxy_set_header Connection \"\";\n\
             proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;\n\
             proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $host; {extra_headers} }} }}"
        ))
    }

    /// Runs nginx as a single foreground process with no access log and effectively unlimited keep-alive.
    fn nginx_with(self, http_block: &str) -> Result<Vec<String>> {
        let prefix = self.path("nginx");
        let text = format!(
            "daemon off; master_process off; worker_processes 1; pid {prefix}.pid; error_log stderr crit;\n\
             events {{ worker_connections 8192; }}\n\
             http {{\n\
             access_log off; keepalive_requests 1000000000; keepalive_timeout 600s;\n\
             client_body_temp_path {prefix}-body; proxy_temp_path {prefix}-proxy;\n\
             fastcgi_temp_path {prefix}-fastcgi; uwsgi_temp_path {prefix}-uwsgi; scgi_temp_path {prefix}-scgi;\n\
             {http_block}\n}}\n"
        );
        let (dir, file) = (format!("{}/", self.dir.display()), self.write("nginx.conf", &text)?);
        Ok(["nginx", "-p", &dir, "-e", "stderr", "-c", &file].map(str::to_owned).into())
    }

    pub(super) fn haproxy(self) -> Result<Vec<String>> {
        let extra_headers = match self.headers {
            ForwardedHeaderSet::Standard => "",
            ForwardedHeaderSet::All => {
                "http-request set-header X-Forwarded-Port %[dst_port]\nhttp-request set-header X-Real-IP %[src]\n\
                 unique-id-format %[uuid()]\nunique-id-header X-Request-Id\n\
                 http-response set-header X-Request-Id %[unique-id]\n"
            }
        };
        let (Ports { http, https }, dir, port) = (self.ports, self.dir.display(), self.upstream.port);
        let tls = if self.upstream.is_peer { "ssl verify none alpn h2" } else { "" };
        let text = format!(
            "global\n nbthread 1\n maxconn 8192\n\
             defaults\n mode http\n timeout connect 5s\n timeout client 600s\n timeout server 600s\n\
             option forwardfor\n http-reuse always\n\
             frontend front\n bind 127.0.0.1:{http} backlog 4096\n\
             bind 127.0.0.1:{https} backlog 4096 ssl crt {dir}/both.pem alpn h2,http/1.1\n\
             http-request set-header X-Forwarded-Proto http\n\
             http-request set-header X-Forwarded-Host %[req.hdr(host)]\n{extra_headers} default_backend app\n\
             backend app\n server app 127.0.0.1:{port} {tls}\n"
        );
        Ok(["haproxy", "-db", "-f", &self.write("haproxy.cfg", &text)?].map(str::to_owned).into())
    }

    /// Leaves the proxy at its defaults, as the platforms that include Caddy do, and turns off all other traffic.
    pub(super) fn caddy(self) -> Result<Vec<String>> {
        let (Ports { http, https }, dir, port) = (self.ports, self.dir.display(), self.upstream.port);
        let text = format!(
            "{{\n admin off\n auto_https off\n ocsp_stapling off\n persist_config off\n default_bind 127.0.0.1\n\
             storage file_system {dir}/caddy\n servers {{\n protocols h1 h2\n }}\n}}\n\
             http://:{http} {{\n reverse_proxy 127.0.0.1:{port}\n}}\n\
             https://:{https} {{\n tls {dir}/chain.pem {dir}/key.pem\n reverse_proxy 127.0.0.1:{port}\n}}\n"
        );
        let (data_dir, file) = (format!("XDG_DATA_HOME={dir}"), self.write("Caddyfile", &text)?);
        Ok(["env", &data_dir, "caddy", "run", "--adapter", "caddyfile", "--config", &file]
            .map(str::to_owned)
            .into())
    }

    /// Like [`Setup::caddy`].
    pub(super) fn traefik(self) -> Result<Vec<String>> {
        let (Ports { http, https }, dir, port) = (self.ports, self.dir.display(), self.upstream.port);
        let routes = format!(
            "[http.routers.plain]\nrule = 'PathPrefix(`/`)'\nservice = 'app'\nentryPoints = ['plain']\n\
             [http.routers.secure]\nrule = 'PathPrefix(`/`)'\nservice = 'app'\nentryPoints = ['secure']\ntls = {{}}\n\
             [[http.services.app.loadBalancer.servers]]\nurl = 'http://127.0.0.1:{port}'\n\
             [tls.stores.default.defaultCertificate]\ncertFile = '{dir}/chain.pem'\nkeyFile = '{dir}/key.pem'\n"
        );
        Ok(vec![
            "traefik".to_owned(),
            "--global.checkNewVersion=false".to_owned(),
            "--global.sendAnonymousUsage=false".to_owned(),
            format!("--entryPoints.plain.address=127.0.0.1:{http}"),
            format!("--entryPoints.secure.address=127.0.0.1:{https}"),
            format!("--providers.file.filename={}", self.write("traefik.toml", &routes)?),
        ])
    }

    /// Returns the path of one of this program's files.
    pub(super) fn path(self, name: &str) -> String {
        format!("{}/{}-{name}", self.dir.display(), self.ports.http)
    }

    fn write(self, name: &str, text: &str) -> Result<String> {
        fs::write(self.path(name), text)?;
        Ok(self.path(name))
    }
}
