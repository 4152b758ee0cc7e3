//! Pushes as hostile input.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use temps_tests::cluster::Cluster;
use temps_tests::repository::Repository;
use temps_tests::trouble::Result;
use temps_tests::{check, check_eq, wait};

use super::{SOON, app, deployed_to, repository, version};

/// No path, link or setting of a commit reads a file of the node. The same inside the repository works.
pub(crate) fn outside(cluster: &mut Cluster) -> Result {
    let planted = cluster.nodes[0].dir().join("planted");
    let written = PathBuf::from(cluster.write(&app("out", "planted")?)?);
    fs::rename(written, &planted)?;
    fs::write(planted.join("key"), "CANARY = of the node")?;
    let repository = repository(cluster, "out")?;
    let (plain, key) = (app("out", "v1")?, planted.join("key"));
    let context = |path: &str| plain.clone().set("build.context", path);
    let files = toml::Table::from_iter([("/key".to_owned(), "link/key".into())]);
    for (app, link, target, remote) in [
        (context("../../../planted")?, "unused", "hello".as_ref(), "temps"),
        (context("link")?, "link", planted.as_path(), "temps"),
        (plain.clone(), "app", "../../../planted".as_ref(), "temps://out/app"),
        (plain.clone().set("files", files)?, "link", &planted, "temps"),
        (plain.clone(), ".tempsignore", &key, "temps"),
        (plain.clone(), "temps.toml", &key, "temps"),
    ] {
        repository.commit(&app, "Begin")?;
        let path = repository.directory.join(link);
        let _ = fs::remove_file(&path);
        symlink(target, &path)?;
        repository.git(&["add", "."])?;
        repository.git(&["commit", "-q", "-m", "Link"])?;
        let pushed = repository.run(&["push", remote, "main"])?;
        let said = String::from_utf8_lossy(&pushed.stderr);
        let is_refused = !pushed.status.success() && said.contains("outside of the repository");
        check!(is_refused && !said.contains("CANARY"), "{link} to {}: {said}", target.display());
        fs::remove_file(path)?;
    }

    // A monorepo: the file is a link, and the context is the top.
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
    let grown = cluster.cli().text(&["run", "-p", "out", "--", "cat", "grows"])?;
    check_eq!(grown, "$Id$", "a file is as large as it was counted");
    check_eq!(version(cluster, "out", "/")?, "inside", "the monorepo");
    check_eq!(deployed_to(cluster, "out")?.len(), 1, "deployments");
    Ok(())
}

/// Neither `fix` and then `fix/login`, nor a damaged cache, ends the pushes to a project.
pub(crate) fn cache(cluster: &mut Cluster) -> Result {
    let repository = repository(cluster, "names")?;
    let push = |version: &str, branch: &str| {
        repository.commit(&app("names", version)?, version)?;
        repository.git(&["push", "-o", "detach", "temps", &format!("main:refs/heads/{branch}")])
    };
    for (version, branch) in [("v1", "fix"), ("v2", "main"), ("v3", "fix/login"), ("v4", "main")] {
        push(version, branch)?;
    }
    let objects = cluster.nodes[0].dir().join("repositories/names.git/objects");
    fs::remove_dir_all(&objects)?;
    fs::create_dir(objects)?;
    push("v5", "main")?;
    wait::until("the last push to be live", SOON, || version(cluster, "names", "/").is_ok_and(|v| v == "v5"))
}

/// A commit of `levels` nested trees of `width` entries each, which all lead to one blob.
fn bomb(repository: &Repository, blob: &[u8], width: usize, levels: usize) -> Result<String> {
    let write = |words: &[&str], input: &[u8]| -> Result<String> {
        let mut git = repository.command(words).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        git.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input))?;
        Ok(String::from_utf8_lossy(&git.wait_with_output()?.stdout).trim().to_owned())
    };
    let mut hash = write(&["hash-object", "-w", "--stdin"], blob)?;
    for level in 0..levels {
        let kind = if level == 0 { "100644 blob" } else { "040000 tree" };
        let entries: String = (0..width).map(|n| format!("{kind} {hash}\t{n}\n")).collect();
        hash = write(&["mktree"], entries.as_bytes())?;
    }
    write(&["commit-tree", &hash], b"Grow")
}

/// A tree past a limit is refused before it is written, and nothing stays of a push that its client or its server did not finish.
pub(crate) fn limits(cluster: &mut Cluster) -> Result {
    let repository = repository(cluster, "large")?;
    let megabyte = vec![0; 1 << 20];
    // The deep one comes first: a node without limits would fill its disk with the others.
    let deep = bomb(&repository, b"x", 1, 200)?;
    repository.refused(&["push", "temps", &format!("{deep}:refs/heads/main")], "more than 128 levels")?;
    let address = format!("https://ci:{}@{}/git/large", cluster.cli().token, cluster.nodes[0].shape.listen);
    for (commit, why) in [
        (bomb(&repository, &megabyte, 100, 2)?, "of files, which is the limit"),
        (bomb(&repository, b"", 100, 6)?, "more than 1000000 files"),
    ] {
        repository.refused(&["push", &address, &format!("{commit}:refs/heads/main")], why)?;
    }

    let repositories = cluster.nodes[0].dir().join("repositories");
    let left = || -> Vec<PathBuf> {
        let all = fs::read_dir(&repositories).into_iter().flatten().flatten();
        all.filter(|entry| entry.file_name().to_string_lossy().starts_with("push-"))
            .map(|e| e.path())
            .collect()
    };
    let commit = bomb(&repository, &megabyte, 900, 1)?;
    let mut push = repository.command(&["push", &address, &format!("{commit}:refs/heads/main")]);
    let mut push = push.process_group(0).stderr(Stdio::null()).spawn()?;
    let is_exporting = |push: &PathBuf| {
        fs::read_dir(push).into_iter().flatten().flatten().any(|e| e.path().join("tree/0").exists())
    };
    wait::until("the files to be written", SOON, || left().iter().any(is_exporting))?;
    killpg(Pid::from_raw(push.id().cast_signed()), Signal::SIGKILL).map_err(std::io::Error::from)?;
    push.wait()?;
    // What a killed server leaves.
    fs::create_dir_all(repositories.join("push-killed/tree"))?;
    wait::until("nothing to be left", SOON, || left().is_empty())
}

/// While one push watches its deployment, others return at once, and the newest supersedes the one that waits.
pub(crate) fn concurrent(cluster: &mut Cluster) -> Result {
    let repository = repository(cluster, "busy")?;
    let gate = cluster.root().join("busy-gate");
    let command = format!("sh -c 'until [ -e {} ]; do sleep 0.1; done'", gate.display());
    repository.commit(&app("busy", "v1")?.set("release.command", command)?, "Wait")?;
    let mut first = repository.command(&["push", "-q", "temps", "main"]).stderr(Stdio::null()).spawn()?;
    wait::until("the first deployment", SOON, || {
        deployed_to(cluster, "busy").is_ok_and(|all| all.len() == 1)
    })?;
    let others = || -> Result {
        for version in ["v2", "v3"] {
            repository.commit(&app("busy", version)?, version)?;
            let mut push = repository
                .command(&["push", "-o", "detach", "temps", "main"])
                .stderr(Stdio::null())
                .spawn()?;
            wait::until("a detached push to return", SOON, || {
                push.try_wait().is_ok_and(|exit| exit.is_some())
            })?;
            check!(push.wait()?.success(), "{version} was refused");
        }
        Ok(())
    };
    let pushed = others();
    fs::write(gate, "")?;
    check!(first.wait()?.success(), "the first push failed");
    pushed?;
    wait::until("the newest to be live", SOON, || version(cluster, "busy", "/").is_ok_and(|v| v == "v3"))?;
    let listed = cluster.cli().json(&["deployments", "list", "-p", "busy"])?;
    check_eq!(listed["deployments"][1]["phase"], "superseded", "{listed}");
    Ok(())
}
