//! Databases that share an image.

use temps_tests::cluster::Cluster;
use temps_tests::databases::{self, DATABASE, Member, TIMEOUT, query, run};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

#[test]
#[ignore = "needs Docker"]
fn second_database_uses_the_image_of_the_first_until_its_update() -> Result {
    let cluster = databases::start_cluster(1)?;
    create(&cluster, "first", "building the image")?;
    create(&cluster, DATABASE, "using an existing image")?;
    let shared = Member::with_role(&cluster, "primary")?.container;
    let engine = cluster.engine(0)?;
    let first = engine.containers_of("first")?;
    check!(first.iter().any(|container| container.image == shared.image), "{shared:?} and {first:?}");
    query(&cluster, DATABASE, "create table kept as select 7 as n")?;

    run(&cluster, "rm first")?;
    wait::until("the first database to be removed", TIMEOUT, || {
        engine.containers_of("first").is_ok_and(|containers| containers.is_empty())
    })?;
    run(&cluster, &format!("update {DATABASE} --memory 768M"))?;
    let restarted = Member::with_role(&cluster, "primary")?.container;
    check!(restarted.id != shared.id, "the new memory limit restarted nothing");
    check_eq!(restarted.image, shared.image, "the image after a restart");

    run(&cluster, &format!("update {DATABASE}"))?;
    let updated = Member::with_role(&cluster, "primary")?.container;
    check!(updated.image != shared.image, "the update built no image");
    check_eq!(query(&cluster, DATABASE, "select n from kept")?, "7", "the data");
    let shown = cluster.cli().text(&["databases", "show", DATABASE])?;
    check!(shown.contains("17 on debian:13-slim"), "{shown}");
    check_eq!(run(&cluster, &format!("show {DATABASE}"))?["needs_update"], false, "{shown}");
    cluster.close()
}

fn create(cluster: &Cluster, name: &str, expected_note: &str) -> Result {
    let output = databases::cli(cluster).run(&["databases", "create", name])?;
    check!(output.code == 0 && output.stderr.contains(expected_note), "{output:#?}");
    Ok(())
}
