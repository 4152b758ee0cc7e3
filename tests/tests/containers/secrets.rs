//! Tests secrets that an application reads as files.

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

/// Not text: it begins like a Java keystore.
const SECRET_VALUE: &[u8] = b"\xfe\xed\xfe\xed\0CANARY-of-a-file\r\n";

/// The application can read the secret file, and `secrets list` does not show its value.
#[test]
#[ignore = "needs Docker"]
fn application_reads_secret_from_file() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let file = cluster.root().join("tls.key");
        fs::write(&file, SECRET_VALUE)?;
        let path = file.to_string_lossy().into_owned();
        cluster.create_project("sealed")?;
        cluster.cli().text(&["secrets", "set", "tls.key", "-p", "sealed", "--as-file", "--file", &path])?;
        let app = App::named("sealed", "v1")?.env("FILE", "/run/secrets/tls.key")?;
        cluster.deploy_ok(&app)?;
        let page =
            HttpClient::connect(cluster.nodes[0].config.edge_addr, "sealed.localhost")?.get("/file")?;
        check_eq!(&page.body[..], SECRET_VALUE, "the content of the secret file");
        let listing = cluster.cli().text(&["secrets", "list", "-p", "sealed"])?;
        check!(listing.contains("tls.key") && !listing.contains("CANARY"), "{listing}");
        Ok(())
    })
}
