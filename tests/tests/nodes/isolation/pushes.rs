//! Malicious and oversized git pushes.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

use super::{TIMEOUT, app, deployed_environments, scoped_repository, served_version};

/// A commit cannot use a path, symlink or setting to read a file on the node. Paths and symlinks that stay
/// inside the repository work.
#[test]
#[ignore = "slow"]
fn isolation_push_cannot_read_node_files() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let node_dir = cluster.nodes[0].dir().join("planted");
        let bundle_dir = PathBuf::from(cluster.write_app(&app("out", "planted")?)?);
        fs::rename(bundle_dir, &node_dir)?;
        fs::write(node_dir.join("key"), "CANARY = of the node")?;
        let repository = scoped_repository(cluster, "out")?;
        let (base_app, key_path) = (app("out", "v1")?, node_dir.join("key"));
        let with_build_context = |path: &str| base_app.clone().set("build.context", path);
        let files = toml::Table::from_iter([("/key".to_owned(), "link/key".into())]);
        for (app, link, target, remote) in [
            (with_build_context("../../../planted")?, "unused", "hello".as_ref(), "temps"),
            (with_build_context("link")?, "link", node_dir.as_path(), "temps"),
            (base_app.clone(), "app", "../../../planted".as_ref(), "temps://out/app"),
            (base_app.clone().set("files", files)?, "link", &node_dir, "temps"),
            (base_app.clone(), ".tempsignore", &key_path, "temps"),
            (base_app.clone(), "temps.toml", &key_path, "temps"),
        ] {
            repository.commit(&app, "Begin")?;
            let path = repository.directory.join(link);
            let _ = fs::remove_file(&path);
            symlink(target, &path)?;
            repository.git(&["add", "."])?;
            repository.git(&["commit", "-q", "-m", "Link"])?;
            let output = repository.run(&["push", remote, "main"])?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            let is_refused = !output.status.success() && stderr.contains("outside of the repository");
            check!(is_refused && !stderr.contains("CANARY"), "{link} to {}: {stderr}", target.display());
            fs::remove_file(path)?;
        }

        // A monorepo: `temps.toml` is a symlink, and the build context is the repository root.
        repository.commit(&app("out", "inside")?.set("build.context", "../..")?, "Stay inside")?;
        fs::create_dir_all(repository.directory.join("apps/web"))?;
        repository.git(&["mv", "temps.toml", "shared.toml"])?;
        symlink("../../shared.toml", repository.directory.join("apps/web/temps.toml"))?;
        symlink("apps/web", repository.directory.join("web"))?;
        fs::write(repository.directory.join(".gitattributes"), "grows ident\n")?;
        fs::write(repository.directory.join("grows"), "$Id$")?;
        repository.git(&["add", "."])?;
        repository.git(&["commit", "-q", "-m", "Share the file"])?;
        repository.git(&["push", "temps://out/web", "main"])?;
        let content = cluster.cli().text(&["run", "-p", "out", "--", "cat", "grows"])?;
        check_eq!(content, "$Id$", "git attributes must not expand a file after the size check");
        check_eq!(served_version(cluster, "out", "/")?, "inside", "the monorepo");
        check_eq!(deployed_environments(cluster, "out")?.len(), 1, "deployments");
        Ok(())
    })
}

/// Pushes keep working after conflicting branch names (`fix`, then `fix/login`) and after cache corruption.
#[test]
#[ignore = "slow"]
fn isolation_pushes_survive_branch_name_conflicts_and_corrupt_cache() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let mut repository = scoped_repository(cluster, "names")?;
        repository.use_nodes(cluster, &[0]);
        let push = |version: &str, branch: &str| {
            repository.commit(&app("names", version)?, version)?;
            repository.git(&["push", "-o", "detach", "temps", &format!("main:refs/heads/{branch}")])
        };
        for (version, branch) in [("v1", "fix"), ("v2", "main"), ("v3", "fix/login"), ("v4", "main")] {
            push(version, branch)?;
        }
        let objects_dir = cluster.nodes[0].dir().join("repositories/names.git/objects");
        fs::remove_dir_all(&objects_dir)?;
        fs::create_dir(objects_dir)?;
        push("v5", "main")?;
        wait::until("the last push to be live", TIMEOUT, || {
            served_version(cluster, "names", "/").is_ok_and(|v| v == "v5")
        })
    })
}

/// Creates a commit of `levels` nested trees with `width` entries each. All leaves point to the same blob.
fn commit_tree_bomb(repository: &Repository, blob: &[u8], width: usize, levels: usize) -> Result<String> {
    let git_with_stdin = |args: &[&str], input: &[u8]| -> Result<String> {
        let mut git = repository.command(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        git.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input))?;
        Ok(String::from_utf8_lossy(&git.wait_with_output()?.stdout).trim().to_owned())
    };
    let mut hash = git_with_stdin(&["hash-object", "-w", "--stdin"], blob)?;
    for level in 0..levels {
        let kind = if level == 0 { "100644 blob" } else { "040000 tree" };
        let entries: String = (0..width).map(|n| format!("{kind} {hash}\t{n}\n")).collect();
        hash = git_with_stdin(&["mktree"], entries.as_bytes())?;
    }
    git_with_stdin(&["commit-tree", &hash], b"Grow")
}

/// A git tree that exceeds a limit is refused before it is written to disk. A push that is interrupted on the
/// client or the server leaves no files behind.
#[test]
#[ignore = "slow"]
fn isolation_large_or_interrupted_push_cannot_fill_disk() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = scoped_repository(cluster, "large")?;
        let megabyte = vec![0; 1 << 20];
        // Push the deep tree first: if the node enforced no limits, the other trees would fill the disk.
        let deep_commit = commit_tree_bomb(&repository, b"x", 1, 200)?;
        repository.assert_refused(
            &["push", "temps", &format!("{deep_commit}:refs/heads/main")],
            "more than 128 levels",
        )?;
        let address =
            format!("https://ci:{}@{}/git/large", cluster.cli().token, cluster.nodes[0].config.listen_addr);
        for (commit, reason) in [
            (commit_tree_bomb(&repository, &megabyte, 100, 2)?, "more than 8.5GB of files"),
            (commit_tree_bomb(&repository, b"", 100, 6)?, "more than 1000000 files"),
        ] {
            repository.assert_refused(&["push", &address, &format!("{commit}:refs/heads/main")], reason)?;
        }

        let repositories_dir = cluster.nodes[0].dir().join("repositories");
        let push_dirs = || -> Vec<PathBuf> {
            let entries = fs::read_dir(&repositories_dir).into_iter().flatten().flatten();
            entries
                .filter(|entry| entry.file_name().to_string_lossy().starts_with("push-"))
                .map(|e| e.path())
                .collect()
        };
        // Use many empty files, which take long to write but need little disk space.
        let commit = commit_tree_bomb(&repository, b"", 200, 2)?;
        let log_path = cluster.root().join("interrupted-push.log");
        let mut push_process = repository.command(&["push", &address, &format!("{commit}:refs/heads/main")]);
        let mut push_process = push_process.process_group(0).stderr(fs::File::create(&log_path)?).spawn()?;
        let is_exporting = |dir: &PathBuf| {
            fs::read_dir(dir).into_iter().flatten().flatten().any(|e| e.path().join("tree/0").exists())
        };
        let mut has_exited = false;
        wait::until("the files to be written", TIMEOUT, || {
            has_exited = push_process.try_wait().is_ok_and(|exit| exit.is_some());
            has_exited || push_dirs().iter().any(is_exporting)
        })?;
        check!(!has_exited, "the push ended before it was interrupted: {}", fs::read_to_string(&log_path)?);
        killpg(Pid::from_raw(push_process.id().cast_signed()), Signal::SIGKILL)
            .map_err(std::io::Error::from)?;
        push_process.wait()?;
        // Simulate the leftovers of a killed server.
        fs::create_dir_all(repositories_dir.join("push-killed/tree"))?;
        wait::until("the push directories to be removed", TIMEOUT, || push_dirs().is_empty())
    })
}

/// While one push waits for its deployment, detached pushes return immediately, and the newest push
/// supersedes the queued one.
#[test]
#[ignore = "slow"]
fn isolation_push_is_not_blocked_by_running_deployment() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = scoped_repository(cluster, "busy")?;
        let gate_file = cluster.root().join("busy-gate");
        let command = format!("sh -c 'until [ -e {} ]; do sleep 0.1; done'", gate_file.display());
        repository.commit(&app("busy", "v1")?.set("release.command", command)?, "Wait")?;
        let mut first_push =
            repository.command(&["push", "-q", "temps", "main"]).stderr(Stdio::null()).spawn()?;
        wait::until("the first deployment", TIMEOUT, || {
            deployed_environments(cluster, "busy").is_ok_and(|environments| environments.len() == 1)
        })?;
        let push_detached = || -> Result {
            for version in ["v2", "v3"] {
                repository.commit(&app("busy", version)?, version)?;
                let mut push_process = repository
                    .command(&["push", "-o", "detach", "temps", "main"])
                    .stderr(Stdio::null())
                    .spawn()?;
                wait::until("a detached push to return", TIMEOUT, || {
                    push_process.try_wait().is_ok_and(|exit| exit.is_some())
                })?;
                check!(push_process.wait()?.success(), "{version} was refused");
            }
            Ok(())
        };
        let result = push_detached();
        fs::write(gate_file, "")?;
        check!(first_push.wait()?.success(), "the first push failed");
        result?;
        wait::until("the newest push to be live", TIMEOUT, || {
            served_version(cluster, "busy", "/").is_ok_and(|v| v == "v3")
        })?;
        let listing = cluster.cli().json(&["deployments", "list", "-p", "busy"])?;
        check_eq!(listing["deployments"][1]["phase"], "superseded", "{listing}");
        Ok(())
    })
}
