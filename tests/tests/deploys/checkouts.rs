//! What a checkout can do by accident: a late CI job, and another environment's domains.

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

#[test]
fn late_job_and_staging_leave_production_as_it_is() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let (cli, repository) = (cluster.cli(), Repository::init(&cluster, "hello")?);
    let app = |version| {
        App::quick(version)?.set("processes.web.instances", 1)?.set("routes.domains", vec!["shop.test"])
    };
    // Each job has a shallow clone without a branch.
    let job = |version| -> Result<String> {
        repository.commit(&app(version)?, version)?;
        let directory = cluster.root().join(format!("job-{version}")).display().to_string();
        let url = format!("file://{}", repository.directory.display());
        repository.git(&["clone", "-q", "--depth=1", &url, &directory])?;
        repository.git(&["-C", &directory, "checkout", "-q", "--detach"])?;
        Ok(directory)
    };
    let (late, newer) = (job("v1")?, job("v2")?);
    let version =
        |host| http_client::get(cluster.edges()[0].address, host, "/").map(|page| page.version().to_owned());

    cli.text(&["deploy", "hello", &late, "-e", "staging", "-y"])?;
    cli.text(&["deploy", "hello", &newer, "-y"])?;
    check_eq!(version("hello-staging.localhost")?, "v1", "staging");
    for flag in ["-y", "--dry-run"] {
        let output = cli.run(&["deploy", "hello", &late, flag])?;
        check!(output.code == 6 && output.stderr.contains("--accept older-commit"), "{output:#?}");
    }
    check_eq!(version("shop.test")?, "v2", "the domain");
    cli.text(&["deploy", "hello", &late, "-y", "--accept", "older-commit"])?;
    check_eq!(version("shop.test")?, "v1", "the domain after the deliberate step back");
    cluster.close()
}
