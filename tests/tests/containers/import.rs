//! Tests that an imported Compose file runs as it did in Compose.

use std::fs;

use http::Method;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq};

/// `httpd` and `ls` are subcommands of the entry point, and no programs of the image.
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/busybox
COPY busybox /bin/sh
COPY index.html /www/
ENTRYPOINT ["/bin/busybox"]
"#;

const COMPOSE_YAML: &str = r#"services:
  site:
    build: .
    command: httpd -f -p 9000 -h /www
    healthcheck: { test: "curl http://localhost:9000/", interval: 200ms }
    stop_grace_period: 1s
    depends_on: { check: { condition: service_completed_successfully } }
    labels:
      - traefik.http.routers.site.middlewares=login
      - traefik.http.middlewares.login.basicauth.users=ann:$$apr1$$hash
      - traefik.http.services.site.loadbalancer.server.port=9000
  check:
    build: .
    command: [ls, "/${DIRECTORY}/index.html"]
"#;

/// Commands are appended to the image's entry point, and the site is not deployed without its password.
#[test]
#[ignore = "needs Docker"]
fn imported_site_keeps_its_entrypoint_and_password() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let directory = cluster.root().join("imported");
        fs::create_dir_all(&directory)?;
        fs::copy("/bin/busybox", directory.join("busybox"))
            .context("/bin/busybox; `scripts/setup --docker` installs it")?;
        for (name, content) in
            [("Dockerfile", DOCKERFILE), ("compose.yaml", COMPOSE_YAML), ("index.html", "inside")]
        {
            fs::write(directory.join(name), content)?;
        }
        let path = directory.to_string_lossy();
        cluster.cli().text(&["import", &path])?;
        let config = fs::read_to_string(directory.join("temps.toml"))?;
        fs::write(directory.join("temps.toml"), format!("{config}\n[rollback]\nwatch = \"300ms\"\n"))?;
        let deploy = ["deploy", "-p", "imported", &path, "-y"];
        let refusal = cluster.cli().run(&deploy)?;
        check!(refusal.code != 0 && refusal.stderr.contains("BASIC_AUTH_LOGIN"), "{refusal:#?}");

        cluster.set_secret("imported", "production", "BASIC_AUTH_LOGIN", "ann:secret")?;
        cluster.cli().text(&["env", "set", "DIRECTORY=www", "-p", "imported"])?;
        cluster.cli().text(&deploy)?;
        let connect = || HttpClient::connect(cluster.nodes[0].config.edge_addr, "imported.localhost");
        check_eq!(connect()?.get("/")?.status, 401, "the status without the password");
        let page = connect()?.send(Method::GET, "/", &[("authorization", "Basic YW5uOnNlY3JldA==")], "")?;
        check_eq!(page.text(), "inside", "the page with the password");
        Ok(())
    })
}
