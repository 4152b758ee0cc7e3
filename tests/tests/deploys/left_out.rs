//! Tests that a site does not publish the private files in its directory.

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

const SERVER: &str = "python3 -m http.server --bind 127.0.0.1 $PORT";

#[test]
fn site_serves_neither_ignored_files_nor_keys() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let (cli, repository) = (cluster.cli(), Repository::init(&cluster, "hello")?);
    let directory = repository.directory.display().to_string();
    let write = |name: &str, text: &str| fs::write(repository.directory.join(name), text);
    let site = |version| App::quick(version)?.set("processes.web.command", SERVER)?.set("health.path", "/");
    let check_site = |version: &str, output: &str| -> Result {
        let get = |path| http_client::get(cluster.nodes[0].config.edge_addr, "hello.localhost", path);
        check_eq!(get("/schema.sql")?.text(), version, "Git tracks this file");
        for path in ["/recovery.key", "/token.txt", "/customers.sql", "/.env"] {
            check_eq!(get(path)?.status, 404, "{path} in {version}");
        }
        for warning in ["recovery.key is not uploaded", "token.txt is not uploaded"] {
            check!(output.contains(warning) && !output.contains("Git ignores"), "{output}");
        }
        Ok(())
    };

    // The key and the token are committed by mistake.
    cli.text(&["cluster", "recovery-key", "--file", &format!("{directory}/recovery.key")])?;
    write("token.txt", &cli.text(&["tokens", "create", "ci", "--role", "viewer"])?)?;
    write(".gitignore", "*.sql\n.env\n")?;
    write("customers.sql", "private")?;
    write(".env", "PASSWORD=private")?;
    write("schema.sql", "v1")?;
    repository.git(&["add", "--force", "schema.sql"])?;
    repository.commit(&site("v1")?, "Begin")?;
    let output = cli.run(&["deploy", "hello", &directory, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    check_site("v1", &output.stderr)?;

    write("schema.sql", "v2")?;
    repository.commit(&site("v2")?, "Change the schema")?;
    check_site("v2", &repository.git(&["push", "temps", "main"])?)?;

    repository.commit(&site("v3")?.set("processes.web.command", "false")?, "Break it")?;
    let output = cli.run(&["deploy", "hello", &directory, "-y"])?;
    check!(output.code == 3 && output.stderr.contains("not uploaded: .env, customers.sql"), "{output:#?}");
    cluster.close()
}
