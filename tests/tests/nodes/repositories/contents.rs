//! Submodules and Git LFS files of connected repositories.

use std::fs;
use std::net::TcpListener;

use serde_json::json;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::cluster::with_cluster;
use temps_tests::error::{Result, TestError};
use temps_tests::services::gitea::{Gitea, OWNER, READER};
use temps_tests::{check, check_eq};

use super::{app, await_deployed};

const PROJECT: &str = "parts";

/// A commit is deployed with all its files or not at all, and only the default branch decides what the token
/// is used for.
#[test]
#[ignore = "needs Gitea and git-lfs"]
fn connected_repository_is_deployed_with_submodules_and_lfs_files_or_refused() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gitea = Gitea::start(cluster)?;
        let repository = Repository::init(cluster, PROJECT)?;
        if !repository.run(&["lfs", "version"])?.status.success() {
            return Err(TestError::new("git-lfs is not installed (Debian's package git-lfs)"));
        }
        let [inner, library, secret] = ["inner", "library", "secret"]
            .map(|name| Repository::init(cluster, &format!("{PROJECT}-{name}")));
        let (inner, library, secret) = (inner?, library?, secret?);
        fs::write(inner.directory.join("code"), "NESTED ")?;
        add_submodule(&library, "inner", "../inner.git", &commit_files(&inner)?)?;
        add_lfs_file(&library, "logo.png", "LOGO ")?;
        let ssh_address = format!("git@{}:{OWNER}/library.git", cluster.host_ip());
        add_submodule(&repository, "vendor/lib", &ssh_address, &commit_files(&library)?)?;
        let secret_commit = commit_files(&secret)?;
        add_submodule(&library, "secret", "../secret", &secret_commit)?;
        let library_with_secret = commit_files(&library)?;
        add_submodule(&repository, "unused", "../absent", &secret_commit)?;
        repository.git(&["config", "-f", ".gitmodules", "submodule.unused.update", "none"])?;
        add_lfs_file(&repository, "a photo.png", "PHOTO ")?;
        // Without the attribute `filter=lfs`, a pointer is an ordinary file.
        let pointer =
            format!("version https://git-lfs.github.com/spec/v1\noid sha256:{}\nsize 1\n", "ab".repeat(32));
        fs::write(repository.directory.join("pointer.txt"), &pointer)?;
        // The server never gets the content of these two.
        fs::write(repository.directory.join("excluded.png"), &pointer)?;
        repository.git(&["config", "-f", ".lfsconfig", "lfs.fetchexclude", "design, /excluded.*"])?;
        repository.git(&["config", "lfs.allowincompletepush", "true"])?;
        let first_commit = repository.commit(&app(PROJECT, "v1")?, "Begin")?;
        for (name, local) in
            [("inner", &inner), ("library", &library), ("secret", &secret), (PROJECT, &repository)]
        {
            gitea.host(name, local)?;
        }
        gitea.edit("library", &json!({ "name": "renamed" }))?;
        gitea.connect(cluster, PROJECT)?;
        await_deployed(cluster, PROJECT, "branch main", &first_commit)?;
        let read = |environment: &str, files: &[&str]| {
            cluster.cli().text(&[&["run", "-p", PROJECT, "-e", environment, "--", "cat"][..], files].concat())
        };
        let text = read(
            "production",
            &["vendor/lib/inner/code", "vendor/lib/logo.png", "a photo.png", "pointer.txt"],
        )?;
        check!(text.contains(&format!("NESTED LOGO PHOTO {}", pointer.trim())), "{text}");

        // A fork's new LFS files are stored only in the fork.
        gitea.fork(PROJECT, &repository)?;
        gitea.share_fork(PROJECT)?;
        let submit_fork = |number: u64| {
            let (commit, branch) = (commit_files(&repository)?, format!("idea-{number}"));
            // Skip the hook of git-lfs, which would follow `.lfsconfig`.
            repository.git(&["push", "-q", "--no-verify", "fork", &format!("HEAD:refs/heads/{branch}")])?;
            gitea.open_pull_request(PROJECT, READER, &branch)?;
            cluster.await_outcome(PROJECT, &format!("pull request {number}"), &commit)?;
            cluster.cli().text(&["previews", "approve", &number.to_string(), &commit, "-p", PROJECT])?;
            Ok::<_, TestError>(commit)
        };
        add_lfs_file(&repository, "new.png", "FORK")?;
        commit_files(&repository)?;
        repository.git(&["lfs", "push", "fork", "main"])?;
        await_deployed(cluster, PROJECT, "pull request 1", &submit_fork(1)?)?;
        let text = read("pr-1", &["vendor/lib/inner/code", "new.png"])?;
        check!(text.contains("NESTED FORK"), "{text}");

        let check_refused = |subject: &str, commit: &str, reasons: &[&str]| -> Result {
            let outcome = cluster.await_outcome(PROJECT, subject, commit)?;
            let text = json_str(&outcome, "not_deployed");
            check!(reasons.iter().all(|reason| text.contains(reason)), "{subject}, {reasons:?}: {outcome}");
            repository.git(&["reset", "-q", "--hard", &first_commit]).map(drop)
        };
        let other_server = TcpListener::bind((cluster.host_ip(), 0))?;
        let other_url = format!("http://{}/ann/other", other_server.local_addr()?);
        repository.git(&["config", "-f", ".lfsconfig", "lfs.url", &other_url])?;
        check_refused("pull request 2", &submit_fork(2)?, &[".lfsconfig", "default branch"])?;
        add_submodule(&repository, "secret", "../secret", &secret_commit)?;
        check_refused("pull request 3", &submit_fork(3)?, &["submodule secret", "default branch"])?;

        // A branch gets no token for a new address either, however deeply it is nested.
        add_submodule(&repository, "vendor/lib", &ssh_address, &library_with_secret)?;
        let commit = commit_files(&repository)?;
        repository.git(&["push", "-q", "forge", "HEAD:refs/heads/nested"])?;
        gitea.open_pull_request(PROJECT, OWNER, "nested")?;
        check_refused("pull request 4", &commit, &["submodule vendor/lib/secret", "default branch"])?;

        let check_main_refused = |reasons: &[&str]| {
            let commit = commit_files(&repository)?;
            repository.git(&["push", "-q", "--force", "--no-verify", "forge", "main"])?;
            check_refused("branch main", &commit, reasons)
        };
        add_lfs_file(&repository, "lost.png", "never uploaded")?;
        check_main_refused(&["lost.png", "Not Found"])?;
        add_submodule(&repository, "vendor/lib", &ssh_address, &secret_commit)?;
        check_main_refused(&["submodule vendor/lib", "push"])?;
        add_submodule(&repository, "other", &other_url, &secret_commit)?;
        check_main_refused(&["submodule other", "not a public address"])?;

        other_server.set_nonblocking(true)?;
        check!(other_server.accept().is_err(), "a node connected to the other server");
        let listing = cluster.cli().json(&["deployments", "list", "-p", PROJECT])?;
        check_eq!(listing["deployments"].as_array().map(Vec::len), Some(2), "{listing}");
        cluster.cli().text(&["projects", "rm", PROJECT, "-y"]).map(drop)
    })
}

/// Adds or updates a submodule without cloning it.
fn add_submodule(repository: &Repository, path: &str, url: &str, commit: &str) -> Result {
    fs::create_dir_all(repository.directory.join(path))?;
    for (key, value) in [("path", path), ("url", url)] {
        repository.git(&["config", "-f", ".gitmodules", &format!("submodule.{path}.{key}"), value])?;
    }
    repository.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{commit},{path}")]).map(drop)
}

fn add_lfs_file(repository: &Repository, path: &str, content: &str) -> Result {
    repository.git(&["lfs", "install", "--local"])?;
    repository.git(&["lfs", "track", "*.png"])?;
    Ok(fs::write(repository.directory.join(path), content)?)
}

fn commit_files(repository: &Repository) -> Result<String> {
    repository.git(&["add", "."])?;
    repository.git(&["commit", "-q", "--allow-empty", "-m", "Change files"])?;
    repository.git(&["rev-parse", "HEAD"])
}
