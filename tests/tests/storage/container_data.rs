//! Data that applications write outside `[volumes]` is reported, kept and adopted.

use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::dashboard;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::stateful::{self, PROJECT, TIMEOUT};
use temps_tests::{check, check_eq, parallel, paths, wait};

/// Two instances have different data. The user follows the advice, and chooses the copy on the other node.
#[test]
#[ignore = "needs Docker"]
fn unsaved_image_volume_is_named_kept_and_adopted() -> Result {
    let cluster = Cluster::start_with(Backend::Docker, 2, "15s")?;
    parallel::all(2, |node| stateful::install_restic(&cluster, node))?;
    let app = app()?
        .with_build_step("VOLUME /srv/state /srv/empty /srv/scratch")
        .set("storage.disposable", vec!["/srv/scratch"])?;
    let timeline = deploy(&cluster, &app.clone().set("processes.web.instances", 2)?)?;
    check_contains(&timeline, &["`srv-state = \"/srv/state\"`", "`disposable = [\"/srv/empty\"]`"])?;
    check!(!timeline.contains("/srv/scratch"), "{timeline}");
    run_in_instances(&cluster, "echo $TEMPS_NODE > /srv/state/accounts; echo x > /srv/scratch/x")?;
    run(&cluster, "status --check")?;

    let app = app.set("volumes.srv-state", "/srv/state")?.set("volumes.other", "/srv/other")?;
    let command = format!("deploy {PROJECT} {} -y", cluster.write_app(&app)?);
    check_refused(&cluster.cli(), &command, "--accept discard:/srv/empty")?;
    let output = cluster
        .cli()
        .run(&format!("{command} --accept discard:/srv/empty").split(' ').collect::<Vec<_>>())?;
    check_eq!(output.code, 0, "{output:#?}");
    check_contains(&output.stderr, &["srv-state starts without the data", "temps volumes adopt"])?;
    let copies = await_kept(&cluster, 2)?;
    check!(copies.iter().all(|kept| kept["path"] == "/srv/state"), "{copies:?}");
    await_status(&cluster, "choose one of the 2 copies")?;
    run_in_instances(&cluster, "echo new > /srv/state/new; echo other > /srv/other/file")?;
    let old_node = json_str(&stateful::show(&cluster), "node");
    let (local, remote): (Vec<_>, Vec<_>) = copies.iter().partition(|kept| kept["node"] == *old_node);
    let (local, remote) = (json_str(local[0], "id"), remote[0]);
    let adopt = format!("volumes adopt {} -y", json_str(remote, "id"));

    let other_node = json_str(remote, "node");
    run(&cluster, &format!("nodes drain {other_node}"))?;
    let removal = format!("nodes rm {other_node} -y");
    check_refused(&cluster.cli(), &removal, &format!("temps volumes adopt {}", json_str(remote, "id")))?;
    run(&cluster, &format!("nodes uncordon {other_node}"))?;
    run(&cluster, "projects create blog")?;
    let stranger = cluster.cli_with_role("admin", &["blog"])?;
    check_eq!(json_list(&stranger.json(&["volumes", "list"])?, "kept").len(), 0, "what another project sees");
    check_refused(&stranger, &adopt, "no kept volume")?;
    check_refused(&cluster.cli_with_role("deployer", &[PROJECT])?, &adopt, "admin")?;
    check_refused(&cluster.cli(), &format!("{adopt} --as typo"), "other, srv-state")?;

    run(&cluster, &adopt)?;
    let content =
        run_in_instances(&cluster, "cd /srv/state; : >> accounts; : > empty; /busybox cat * ../other/file")?;
    check_eq!(content, format!("{}\nother\n", json_str(remote, "node")), "the data after the adoption");
    check!(!run(&cluster, "status")?.contains("/srv/state"), "the warning outlasts the adoption");

    // Only the two replaced volumes and the other copy remain on the old node.
    let engine = cluster.engine(cluster.node_index(&old_node)?)?;
    wait::until("unneeded volumes to be deleted", TIMEOUT, || {
        engine.volumes().is_ok_and(|all| all.len() == 3)
    })?;
    engine.volumes()?.iter().try_for_each(|name| engine.remove_volume(name))?;
    wait::until("pruned volumes to be missing", TIMEOUT, || {
        run(&cluster, "volumes list").is_ok_and(|list| list.matches("missing").count() == 3)
    })?;
    check_refused(&cluster.cli(), &format!("volumes adopt {local} -y"), "is missing")?;
    run(&cluster, "status --check")?;
    cluster.await_equal_hashes()?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn unsaved_database_and_uploads_are_reported_kept_and_adopted() -> Result {
    let cluster = Cluster::start_with(Backend::Docker, 1, "15s")?;
    stateful::install_restic(&cluster, 0)?;
    deploy(&cluster, &app()?)?;
    run_in_instances(
        &cluster,
        "cd /srv; /busybox mkdir -p uploads/a media/empty cache 'odd\u{1b}[2J\"'; echo photo > uploads/a/b.jpg; \
         echo rows > app.db; echo journal > app.db-wal; echo x > cache/x.db; cd odd*; echo x > x.db",
    )?;
    let places = ["file /srv/app.db is", "uploads in /srv/uploads are", "database in /srv/odd??2J? is"];
    await_status(&cluster, places[2])?;
    check_contains(&run(&cluster, "status")?, &places)?;
    check_contains(&run(&cluster, "backups")?, &["/srv/app.db and 2 more in the containers of store"])?;
    run(&cluster, "status --check")?;

    check_refused(&cluster.cli(), &format!("restart -p {PROJECT} -y"), "discard:/srv/app.db")?;
    let accepted = "discard:/srv/app.db,discard:/srv/uploads,discard:/srv/odd??2J?";
    let timeline = cluster.cli().run(&["restart", "-p", PROJECT, "-y", "--accept", accepted])?.stderr;
    check_contains(timeline.split("Health check passed").next().unwrap_or_default(), &places)?;
    let copies = await_kept(&cluster, 3)?;
    let id_of = |path: &str| {
        copies.iter().filter(|kept| kept["path"] == path).map(|kept| json_str(kept, "id")).collect::<String>()
    };
    let adopt = format!("volumes adopt {} -y", id_of("/srv/app.db"));
    check_refused(&cluster.cli(), &adopt, "`data = \"/data\"` under [volumes]")?;
    deploy(&cluster, &app()?.set("volumes.data", "/data")?.set("volumes.uploads", "/srv/uploads")?)?;
    check_refused(&cluster.cli(), &adopt, "--as NAME")?;
    run(&cluster, &format!("{adopt} --as data"))?;

    let chrome = dashboard::sign_in(&cluster, "ada", 0)?;
    chrome.open(&dashboard::url_at(&cluster, 0, &format!("/projects/{PROJECT}/production/volumes")))?;
    chrome.check_tables_fit()?;
    let button = format!("button[aria-label='Adopt {}']", id_of("/srv/uploads"));
    chrome.click(&format!("details:has({button}) summary"))?;
    chrome.click_and_confirm(&button)?;
    wait::until("the second adoption", TIMEOUT, || {
        json_list(&stateful::show(&cluster), "tasks")
            .iter()
            .filter(|task| task["state"] == "succeeded")
            .count()
            == 2
    })?;
    drop(chrome);
    let content = run_in_instances(
        &cluster,
        ": > /data/new; : > /srv/uploads/new; /busybox cat /data/* /srv/uploads/a/*",
    )?;
    check_eq!(content, "rows\njournal\nphoto\n", "the data after both adoptions");

    run(&cluster, &format!("volumes rm {} -y", json_str(&copies[0], "id")))?;
    let (engine, name) = (cluster.engine(0)?, json_str(&copies[0], "docker_volume"));
    wait::until("the volume to be deleted", TIMEOUT, || {
        engine.volumes().is_ok_and(|all| !all.contains(&name))
    })?;
    cluster.close()
}

/// Also covers `temps run`, the removal of the project, and a later project with the same name.
#[test]
#[ignore = "needs Docker"]
fn unsaved_data_of_0_15_of_commands_and_of_removed_projects_is_kept() -> Result {
    let mut cluster = Cluster::start_n_with_binary(Backend::Docker, 1, &paths::released_binary((0, 15))?)?;
    let app = app()?.with_build_step("VOLUME /srv/state");
    deploy(&cluster, &app)?;
    let write = "echo ada > /srv/state/accounts";
    run_in_instances(&cluster, write)?;
    let binary = paths::temps_binary()?;
    cluster.restart_with_binary(0, &binary, Signal::SIGTERM)?;
    cluster.use_binary(&binary);
    run(&cluster, &format!("restart -p {PROJECT} -y --accept discard:/srv/state"))?;
    cluster.raise_log_format()?;
    let id = json_str(&await_kept(&cluster, 1)?[0], "id");
    await_status(&cluster, &format!("temps volumes adopt {id}"))?;
    await_status(&cluster, "VOLUME /srv/state")?;

    cluster.cli().text(&["run", "-p", PROJECT, "--", "/busybox", "sh", "-c", write])?;
    run_in_instances(&cluster, write)?;
    run(&cluster, &format!("projects rm {PROJECT} -y"))?;
    await_kept(&cluster, 3)?;
    deploy(&cluster, &app.set("volumes.state", "/srv/state")?)?;
    check_refused(&cluster.cli(), &format!("volumes adopt {id} -y"), "was removed")?;
    stateful::install_restic(&cluster, 0)?;
    run(&cluster, &format!("volumes adopt {id} --into {PROJECT} -y"))?;
    cluster.close()
}

/// An application that does not run as root, and may write below `/srv`.
fn app() -> Result<App> {
    App::named(PROJECT, "v1")?
        .with_build_step("COPY root /\nCOPY --chown=1234:1234 srv /srv\nUSER 1234")
        .set("processes.web.instances", 1)?
        .set("deploy.deadline", "120s")?
        .set("rollback.watch", "2s")
}

/// Returns the timeline.
fn deploy(cluster: &Cluster, app: &App) -> Result<String> {
    let dir = cluster.write_app(app)?;
    stateful::copy_program(Path::new("/bin/busybox"), &Path::new(&dir).join("root"), "busybox")?;
    for name in ["state", "scratch"] {
        std::fs::create_dir_all(format!("{dir}/srv/{name}"))?;
        std::fs::write(format!("{dir}/srv/{name}/.keep"), "")?;
    }
    Ok(cluster.deploy_ok(app)?.timeline())
}

fn run(cluster: &Cluster, command: &str) -> Result<String> {
    Cli { timeout: TIMEOUT, ..cluster.cli() }.text(&command.split(' ').collect::<Vec<_>>())
}

fn run_in_instances(cluster: &Cluster, script: &str) -> Result<String> {
    let instances = cluster.instances(PROJECT)?;
    let serving = instances.iter().filter(|instance| instance.state == "serving");
    serving.map(|i| cluster.cli().text(&["exec", &i.id, "--", "/busybox", "sh", "-ec", script])).collect()
}

fn await_status(cluster: &Cluster, text: &str) -> Result {
    wait::until(text, TIMEOUT, || run(cluster, "status").is_ok_and(|status| status.contains(text)))
}

/// Waits until `count` kept volumes are listed with their sizes.
fn await_kept(cluster: &Cluster, count: usize) -> Result<Vec<Value>> {
    let all = wait::find("the kept volumes", TIMEOUT, || {
        let all = json_list(&cluster.cli().json(&["volumes", "list"]).ok()?, "kept").to_vec();
        (all.len() >= count && all.iter().all(|kept| kept["bytes"].is_u64() || kept["state"] != "kept"))
            .then_some(all)
    })?;
    check!(all.len() == count && all.iter().all(|kept| kept["state"] == "kept"), "{all:?}");
    Ok(all)
}

fn check_refused(cli: &Cli, command: &str, reason: &str) -> Result {
    let output = cli.run(&command.split(' ').collect::<Vec<_>>())?;
    check!(output.code != 0 && output.stderr.contains(reason), "{command}: {output:?}");
    Ok(())
}

fn check_contains(text: &str, parts: &[&str]) -> Result {
    check!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in:\n{text}");
    Ok(())
}
