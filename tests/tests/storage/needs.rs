//! An application works after `temps init` and its first deployment, and keeps its data.

use std::fs;

use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, databases};

const DOCKERFILE: &str =
    "FROM debian:13-slim\nWORKDIR /srv\nCOPY . .\nUSER nobody\nCMD [\"python3\", \"app.py\"]\n";
/// Responds to `/visit` with the result of the application's `visit`.
const SERVER: &str = r#"
from wsgiref.simple_server import make_server
def respond(request, start):
    start("200 OK", [])
    return [visit().encode() if request["PATH_INFO"] == "/visit" else b""]
make_server("", 8080, respond).serve_forever()
"#;
const WITH_SERVICES: &str = r#"
import os, psycopg2, redis
database = psycopg2.connect(host=os.environ["DB_HOST"], user=os.environ["DB_USER"], password=os.environ["DB_PASS"], dbname=os.environ["DB_NAME"])
database.autocommit = True
cache = redis.from_url(os.getenv("CACHE_URL", "redis://localhost/1"))
key, domain = os.environ["SECRET_KEY"], os.environ["APP_DOMAIN"]
def visit():
    cursor = database.cursor()
    cursor.execute("insert into visits default values returning id")
    return f"{cursor.fetchone()[0]} {cache.incr(key)} {domain}"
"#;
const WITH_SQLITE: &str = r#"
import sqlite3
database = sqlite3.connect("visits.db", isolation_level=None)
database.execute("create table if not exists visits (id integer primary key)")
def visit():
    return str(database.execute("insert into visits default values").lastrowid)
"#;
const PROCFILE: &str = "release: psql \"$DATABASE_URL\" -c 'create table if not exists visits (id serial)'";

#[test]
#[ignore = "needs Docker"]
fn init_meets_the_needs_of_an_application() -> Result {
    let cluster = databases::start_cluster(1)?;
    let files = [("requirements.txt", "psycopg2\nredis"), ("Procfile", PROCFILE)];
    let shop = write_project(&cluster, "shop", WITH_SERVICES, &files)?;
    shop.git(&["add", "."])?;
    shop.git(&["commit", "-m", "first"])?;
    let pushed = shop.run(&["push", "temps", "main"])?;
    let warning = format!("{pushed:?}");
    for need in ["database: ", "redis: ", "migrations: ", "SECRET_KEY: ", "APP_DOMAIN: "] {
        check!(warning.contains(need), "git push did not name {need}{warning}");
    }
    check_eq!(
        visit_two_releases(&cluster, "shop", &shop)?,
        ["1 1 shop.localhost", "2 2 shop.localhost"],
        "visits"
    );
    let diary = write_project(&cluster, "diary", WITH_SQLITE, &[])?;
    check_eq!(visit_two_releases(&cluster, "diary", &diary)?, ["1", "2"], "visits");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn deploy_waits_for_a_new_database() -> Result {
    let cluster = databases::start_cluster(1)?;
    let file = "[release]\ncommand = 'psql \"$DATABASE_URL\" -c \"create table visits ()\"'";
    let shop = write_project(&cluster, "shop", "", &[("temps.toml", file)])?.directory.display().to_string();
    databases::run(&cluster, "create shop-db --for shop --detach")?;
    let cli = databases::cli(&cluster);

    let output = cli.run(&["deploy", "shop", &shop, "--timeout", "1s", "--detach", "--json"])?;
    check!(output.code == 0 && output.stderr.contains("the database shop-db is not ready"), "{output:#?}");
    cli.text(&["deployments", "cancel", &output.json()?["deployment"].to_string()])?;

    let output = cli.run(&["deploy", "shop", &shop, "--until-live"])?;
    check!(output.code == 0 && output.stderr.contains("for the new database shop-db"), "{output:#?}");
    check_eq!(databases::query(&cluster, "shop-db", "select count(*) from visits")?, "0", "rows");
    cluster.close()
}

fn write_project(cluster: &Cluster, name: &str, code: &str, files: &[(&str, &str)]) -> Result<Repository> {
    let repository = Repository::init(cluster, name)?;
    for (path, text) in
        files.iter().chain(&[("Dockerfile", DOCKERFILE), ("app.py", &format!("{code}{SERVER}"))])
    {
        fs::write(repository.directory.join(path), text)?;
    }
    Ok(repository)
}

fn visit_two_releases(cluster: &Cluster, name: &str, repository: &Repository) -> Result<Vec<String>> {
    let (cli, directory) = (databases::cli(cluster), repository.directory.display().to_string());
    cli.text(&["init", &directory, "-p", name])?;
    // Add the release command by hand. `init` only names the Procfile's, because it is not a migration tool.
    if repository.directory.join("Procfile").exists() {
        let path = repository.directory.join("temps.toml");
        let command = PROCFILE.trim_start_matches("release: ");
        fs::write(&path, format!("{}\n[release]\ncommand = {command:?}\n", fs::read_to_string(&path)?))?;
    }
    cli.text(&["init", &directory, "--provision"])?;
    let mut responses = Vec::new();
    for version in ["1", "2"] {
        fs::write(repository.directory.join("version"), version)?;
        let output = cli.run(&["deploy", &directory, "-y", "--until-live"])?;
        check!(output.code == 0 && !output.stderr.contains("seems to need"), "{output:#?}");
        let mut visitor =
            HttpClient::connect(cluster.nodes[0].config.edge_addr, &format!("{name}.localhost"))?;
        responses.push(visitor.get("/visit")?.text());
    }
    Ok(responses)
}
