//! Tests that sources are transferred as deltas.

use std::fs;
use std::io::Write;
use std::path::Path;

use nix::sys::signal::Signal;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::{check, paths};

#[test]
#[ignore = "needs root"]
fn one_word_change_in_200_mb_of_source_sends_under_5_mb() -> Result {
    sends_only_changes(Backend::Processes)
}

#[test]
#[ignore = "needs Docker"]
fn one_word_change_in_200_mb_of_source_sends_under_5_mb_on_containers() -> Result {
    sends_only_changes(Backend::Docker)
}

/// With containers, the third node never has the source and relays the upload. With processes, it fetches each bundle.
fn sends_only_changes(backend: Backend) -> Result {
    let cluster = Cluster::start_partitionable(backend, "15s")?;
    for node in &cluster.nodes {
        node.netns()?.count_incoming("-i eth0")?;
    }
    let received_bytes =
        || cluster.nodes.iter().map(|node| node.netns()?.counted_bytes()).sum::<Result<u64>>();
    let deployer = cluster.cli_with_role("deployer", &["hello"])?;
    for (version, node) in [("v1", 0), ("v2", 2)] {
        // Each version is a new checkout, on a client without files from an earlier run.
        let directory = cluster.write_app(&App::quick(version)?.set("deploy.deadline", "2m")?)?;
        add_random_files(Path::new(&directory), 200)?;
        let cli = Cli {
            token: deployer.token.clone(),
            home: cluster.root().join(version),
            ..cluster.cli_at(&[node])
        };
        fs::create_dir(&cli.home)?;
        let before = received_bytes()?;
        let output = deploy(&cli, &directory)?;
        cluster.await_settled("hello", 3, version)?;
        let bytes = received_bytes()? - before;
        writeln!(
            std::io::stdout(),
            "{version}: {}; all nodes together received {bytes} bytes",
            sent_line(&output)
        )?;
        check!(
            if version == "v1" { bytes > 400_000_000 } else { bytes < 5_000_000 },
            "{bytes} bytes: {output}"
        );
    }
    cluster.close()
}

#[test]
#[ignore = "needs released programs"]
fn sources_travel_between_versions_and_from_pushes() -> Result {
    let (old, new) = (paths::released_binary((0, 17))?, paths::temps_binary()?);
    let mut cluster = Cluster::start_with_binary(Backend::Processes, &old)?;
    cluster.restart_with_binary(0, &new, Signal::SIGTERM)?;
    for (version, client, node, is_delta) in
        [("v1", &old, 0, false), ("v2", &new, 0, true), ("v3", &new, 1, true)]
    {
        let directory = cluster.write_app(&App::quick(version)?)?;
        add_random_files(Path::new(&directory), 2)?;
        let output = deploy(&Cli { binary: client.clone(), ..cluster.cli_at(&[node]) }, &directory)?;
        check!(sent_line(&output).contains(" of ") == is_delta, "{version}: {output}");
        cluster.await_settled("hello", 3, version)?;
    }
    let repository = Repository::init(&cluster, "hello")?;
    add_random_files(&repository.directory, 2)?;
    repository.commit(&App::quick("v4")?, "Change one word")?;
    let output = repository.git(&["push", "temps", "main"])?;
    check!(sent_line(&output).contains(" of "), "{output}");
    cluster.await_settled("hello", 3, "v4")?;
    cluster.close()
}

/// Writes the same incompressible files each time. They are smaller than a chunk, so every chunk contains a tar
/// header.
fn add_random_files(directory: &Path, megabytes: usize) -> Result {
    let (mut random, mut content) = (StdRng::seed_from_u64(1), vec![0; 40_000]);
    for number in 0..megabytes * 25 {
        random.fill_bytes(&mut content);
        fs::write(directory.join(format!("upload-{number}")), &content)?;
    }
    Ok(())
}

fn deploy(cli: &Cli, directory: &str) -> Result<String> {
    let output = cli.run(&["deploy", "hello", directory, "-y"])?;
    check!(output.code == 0, "{output:#?}");
    Ok(output.stderr + &output.stdout)
}

fn sent_line(output: &str) -> &str {
    output.lines().find(|line| line.contains(" sent (")).unwrap_or_default().trim()
}
