//! Deploying with `git push`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "3s";
const TIMEOUT: Duration = Duration::from_secs(60);

fn await_live(cluster: &Cluster, version: &str) -> Result {
    await_live_at(cluster, "hello.localhost", version)
}

/// Waits until every node serves `version`, including a node whose server has just restarted.
fn await_live_at(cluster: &Cluster, host: &str, version: &str) -> Result {
    let serves_version = |node: &Node| {
        let page = HttpClient::connect(node.config.edge_addr, host).and_then(|mut browser| browser.get("/"));
        page.is_ok_and(|page| page.text().contains(version))
    };
    wait::until(&format!("{version} to be live"), TIMEOUT, || cluster.nodes.iter().all(serves_version))
}

/// A push to any node deploys the commit. Bad pushes are refused and can be retried, and no push is lost when
/// the leader dies.
#[test]
#[ignore = "slow"]
fn git_push_deploys_or_is_refused_across_leader_changes() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    let mut repository = Repository::init(&cluster, "hello")?;
    let first_commit = repository.commit(&App::quick("v1")?, "Begin")?;
    let push_output = repository.git(&["push", "temps", "main"])?;
    check!(
        push_output.contains("Deployment complete"),
        "the push does not show the deployment: {push_output}"
    );
    await_live(&cluster, "v1")?;
    let listing = cluster.cli().json(&["deployments", "list", "-p", "hello"])?;
    let commit = &listing["deployments"][0]["commit"];
    check_eq!(commit["hash"].as_str(), Some(first_commit.as_str()), "{listing}");
    check_eq!(
        (commit["subject"].as_str(), commit["author"].as_str()),
        (Some("Begin"), Some("Ann")),
        "{listing}"
    );

    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    repository.git(&["push", "temps", "main:feature"])?;
    repository.commit(&App::quick("v2")?.set("health.path", "/nowhere")?, "Break it")?;
    for _ in 0..2 {
        repository.assert_refused(&["push", "temps", "main"], "did not succeed")?;
        await_live(&cluster, "v1")?;
    }

    // Send the next push to another node, which has never seen the parent commit.
    repository.use_nodes(&cluster, &[1, 2, 0]);
    repository.commit(&App::quick("v3")?, "Mend it")?;
    repository.git(&["push", "temps", "main"])?;
    await_live(&cluster, "v3")?;
    repository.commit(&App::quick("v4")?, "Write more [skip deploy]")?;
    let push_output = repository.git(&["push", "temps", "main"])?;
    check!(push_output.contains("is not deployed"), "{push_output}");
    await_live(&cluster, "v3")?;

    for (version, victim) in [("v5", "the leader"), ("v6", "the node that takes the push")] {
        let leader = cluster.leader()?;
        let receiving_node = (leader + 1) % 3;
        repository.use_nodes(&cluster, &[receiving_node, (leader + 2) % 3]);
        let subject = format!("Go on without {victim}");
        repository.commit(&App::quick(version)?, &subject)?;
        let mut push_process = repository.command(&["push", "-q", "temps", "main"]).spawn()?;
        let cli = cluster.cli();
        let is_listed =
            || cli.text(&["deployments", "list", "-p", "hello"]).is_ok_and(|list| list.contains(&subject));
        wait::until("the push to be deployed", TIMEOUT, is_listed)?;
        let node = if victim == "the leader" { leader } else { receiving_node };
        cluster.nodes[node].kill()?;
        check!(push_process.wait()?.success(), "the push failed after killing {victim}");
        cluster.nodes[node].restart()?;
        await_live(&cluster, version)?;
    }

    check_newer_commit_wins(&mut cluster, &mut repository)?;

    // Push over plain HTTPS, without the CLI.
    repository.commit(&App::quick("v7")?, "By HTTPS")?;
    repository.assert_refused(&["push", "temps", "main"], "fetch first")?;
    let address =
        format!("https://ci:{}@{}/git/hello", cluster.cli().token, cluster.nodes[0].config.listen_addr);
    wait::until("the node to respond", TIMEOUT, || cluster.cli_at(&[0]).text(&["status"]).is_ok())?;
    repository.git(&["push", "--force", &address, "main"])?;
    await_live(&cluster, "v7")?;
    repository.assert_refused(&["fetch", &address], "accepts pushes only")?;

    let output =
        cluster.cli().run(&["deployments", "rollback", "-p", "hello", "--to", &first_commit[..8], "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    await_live(&cluster, "v1")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.close()
}

/// A push that fails over to another node does not overwrite a newer commit pushed in the meantime.
fn check_newer_commit_wins(cluster: &mut Cluster, older_clone: &mut Repository) -> Result {
    let receiving_node = (cluster.leader()? + 1) % 3;
    let other_node = (receiving_node + 1) % 3;
    older_clone.use_nodes(cluster, &[receiving_node, other_node]);
    older_clone.commit(&App::quick("older")?, "Be older")?;
    let mut newer_clone = older_clone.clone_as("newer")?;
    newer_clone.use_nodes(cluster, &[other_node]);
    newer_clone.commit(&App::quick("newer")?, "Be newer")?;
    let cli = cluster.cli();
    let mut push_processes = Vec::new();
    for (repository, subject) in [(&*older_clone, "Be older"), (&newer_clone, "Be newer")] {
        push_processes.push(repository.command(&["push", "-q", "temps", "main"]).spawn()?);
        let is_listed =
            || cli.text(&["deployments", "list", "-p", "hello"]).is_ok_and(|list| list.contains(subject));
        wait::until("the push to be deployed", TIMEOUT, is_listed)?;
    }
    cluster.nodes[receiving_node].kill()?;
    for mut push in push_processes {
        check!(push.wait()?.success(), "a push failed after its receiving node was killed");
    }
    cluster.nodes[receiving_node].restart()?;
    await_live(cluster, "newer")
}

/// Number of clones that push concurrently.
const CLONE_COUNT: usize = 5;
const PUSHES_PER_CLONE: usize = 10;

/// Clones push concurrently while leaders are killed. Each commit is deployed once, the last commit ends up
/// live, and no request fails.
#[test]
#[ignore = "slow"]
fn fifty_pushes_are_deployed_once_each_while_leaders_die() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    let repository = Repository::init(&cluster, "many")?;
    let mut branches = toml::Table::new();
    let branch_names: Vec<String> =
        (0..CLONE_COUNT).map(|n| if n == 0 { "main".to_owned() } else { format!("part-{n}") }).collect();
    for name in &branch_names {
        let environment = if name == "main" { "production" } else { name };
        branches.insert(name.clone(), environment.into());
    }
    let app = App::named("many", "v0")?.set("push.branches", branches)?.set("processes.web.instances", 1)?;
    let gate = Gate::start(&cluster)?;
    let app = gate.attach(app)?;
    repository.commit(&app, "Begin")?;
    repository.git(&["push", "temps", "main"])?;
    let load = Load::start(cluster.edges(), RequestMix::short_requests("many.localhost"));

    let clones = branch_names.iter().map(|name| repository.clone_as(name)).collect::<Result<Vec<_>>>()?;
    gate.hold("v1", Point::Health);
    let commits = std::thread::scope(|scope| {
        let push = |(clone, name): (&Repository, &String)| push_commits(clone, name, &app);
        let threads: Vec<_> =
            clones.iter().zip(&branch_names).map(|pair| scope.spawn(move || push(pair))).collect();
        // Each leader dies while one push waits for its new instance. The other clones may be at any stage.
        let kill_result: Result = (1..=PUSHES_PER_CLONE).try_for_each(|round| {
            gate.await_held()?;
            let leader = cluster.leader()?;
            cluster.nodes[leader].kill()?;
            gate.hold(&format!("v{}", round + 1), Point::Health);
            cluster.heal()
        });
        gate.release();
        kill_result?;
        let results = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err(TestError::new("a push thread panicked"))));
        results.collect::<Result<Vec<_>>>()
    })?;

    let listing = cluster.cli().json(&["deployments", "list", "-p", "many", "--limit", "200"])?;
    let deployments = listing["deployments"].as_array().cloned().unwrap_or_default();
    for commit in commits.iter().flatten() {
        let commit_deployments = deployments.iter().filter(|d| d["commit"]["hash"] == commit.as_str());
        let phases: Vec<_> = commit_deployments.map(|d| d["phase"].as_str().unwrap_or_default()).collect();
        check_eq!(phases, ["succeeded"], "{commit}");
    }
    check_eq!(commits.iter().flatten().count(), CLONE_COUNT * PUSHES_PER_CLONE, "pushes");
    await_live_at(&cluster, "many.localhost", &format!("v{PUSHES_PER_CLONE}"))?;
    for name in &branch_names[1..] {
        await_live_at(&cluster, &format!("many-{name}.localhost"), &format!("v{PUSHES_PER_CLONE}"))?;
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.close()
}

/// Commits and pushes `PUSHES_PER_CLONE` times, retrying any push that a node failure interrupts. Returns the
/// commit hashes.
fn push_commits(clone: &Repository, branch: &str, app: &App) -> Result<Vec<String>> {
    if branch != "main" {
        clone.git(&["checkout", "-q", "-b", branch])?;
    }
    let mut commits = Vec::new();
    for n in 1..=PUSHES_PER_CLONE {
        let version = format!("v{n}");
        commits.push(clone.commit(&app.clone().env("VERSION", &version)?, &format!("{branch} {version}"))?);
        let mut last_error = String::new();
        let try_push = |last_error: &mut String| match clone.git(&["push", "temps", branch]) {
            Ok(_) => true,
            Err(error) => {
                *last_error = error.to_string();
                false
            }
        };
        wait::until("a push to be accepted", TIMEOUT, || try_push(&mut last_error))
            .map_err(|error| TestError::new(format!("{error}: {last_error}")))?;
    }
    Ok(commits)
}

/// Files from submodules and Git LFS are deployed too, with the LFS pre-push hook installed.
#[test]
#[ignore = "needs git-lfs"]
fn push_includes_submodules_and_lfs_files() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        if Command::new("git").args(["lfs", "version"]).output().is_ok_and(|output| !output.status.success())
        {
            return Err(TestError::new("git-lfs is not installed (Debian's package git-lfs)"));
        }
        let library_repo = Repository::init(cluster, "library")?;
        fs::write(library_repo.directory.join("code"), "CODE-of-a-submodule")?;
        library_repo.git(&["add", "."])?;
        library_repo.git(&["commit", "-q", "-m", "Begin"])?;
        let repository = Repository::init(cluster, "whole")?;
        let library_path = library_repo.directory.to_string_lossy();
        repository.git(&[
            "-c",
            "protocol.file.allow=always",
            "submodule",
            "--quiet",
            "add",
            &library_path,
            "lib",
        ])?;
        repository.git(&["lfs", "install", "--local"])?;
        repository.git(&["lfs", "track", "*.png"])?;
        fs::write(repository.directory.join("photo.png"), "PHOTO-of-git-lfs")?;
        repository.commit(&App::named("whole", "v1")?, "Begin")?;
        let lfs_pointer = repository.git(&["cat-file", "blob", "HEAD:photo.png"])?;
        check!(lfs_pointer.contains("git-lfs"), "{lfs_pointer}");
        repository.git(&["push", "temps", "main"])?;
        let file_contents =
            cluster.cli().text(&["run", "-p", "whole", "--", "cat", "lib/code", "photo.png"])?;
        check!(
            file_contents.contains("CODE-of-a-submodule") && file_contents.contains("PHOTO-of-git-lfs"),
            "{file_contents}"
        );
        let listing = cluster.cli().json(&["deployments", "list", "-p", "whole"])?;
        let head = repository.git(&["rev-parse", "HEAD"])?;
        check_eq!(listing["deployments"][0]["commit"]["hash"].as_str(), Some(head.as_str()), "{listing}");
        Ok(())
    })
}
