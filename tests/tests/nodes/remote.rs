//! The git remote follows git's rules for refspecs, tags, options and settings.

use std::process::Output;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

/// Shell functions for the scripts: `empty` adds a commit without changes, and `version` one that the
/// application reports.
const FUNCTIONS: &str = r#"set -e
empty() { git commit -q --allow-empty -m "$*"; }
version() { sed -i "s/^VERSION = .*/VERSION = \"$1\"/" temps.toml; git commit -qam "$*"; }
"#;

/// What the user prepares, how they push to the remote `$R`, and the version that production then runs.
const PUSHES: &[(&str, &str, &str)] = &[
    ("empty second", "push -u $R main", "v1"),
    ("", "push $R main", "v1"),
    // CI has a detached checkout.
    ("version v2; git checkout -q --detach", "push $R HEAD:main", "v2"),
    ("empty by hash", "push $R $(git rev-parse HEAD):main", "v2"),
    ("git checkout -qB main; version v3", "push --dry-run $R main", "v2"),
    ("git tag -am old old HEAD~2; git tag -am new new", "-c push.followTags=true push $R main", "v3"),
    ("git tag light", "push --tags $R", "v3"),
    ("git tag -f light HEAD~1", "push $R light", "v3"),
    ("", "push --force $R light", "v3"),
    ("", "push $R :light", "v3"),
    // Rewritten history.
    ("git reset -q --hard HEAD~1; version v4", "push $R main", "v3"),
    ("git tag other", "push --atomic $R main other", "v3"),
    ("", "push $R main other", "v3"),
    ("", "push --force-with-lease=main:HEAD~1 $R main", "v3"),
    ("", "-c push.useForceIfIncludes=true push --force-with-lease $R main", "v4"),
    ("empty signed", "-c push.gpgSign=if-asked -c push.negotiate=true push -o ci.skip $R main", "v4"),
    ("empty unsigned", "push --signed $R main", "v4"),
    // A colleague is faster.
    ("cp -a . $PWD.other; (cd $PWD.other; version v5)", "-C $PWD.other push $R main", "v5"),
    ("empty mine", "push $R main", "v5"),
    ("", "push --force-with-lease $R main", "v5"),
    ("", "push $R +main", "v4"),
    // Branches and other refs.
    ("git checkout -qb größe/ü; empty topic", "-c push.default=current push $R", "v4"),
    ("git commit -q --amend --allow-empty -m amended", "push --force-with-lease $R HEAD", "v4"),
    ("git checkout -q main; git branch -q master HEAD~1", "-c push.default=matching push $R", "v4"),
    ("git branch -qD master; git notes add -m note", "push $R refs/notes/commits", "v4"),
    ("", "push --dry-run --delete $R größe/ü", "v4"),
    ("", "push --delete $R nothing", "v4"),
    ("git branch -qD größe/ü", "push --prune $R 'refs/heads/*:refs/heads/*'", "v4"),
    ("empty wip [skip deploy]; git branch later", "push --all $R", "v4"),
    (
        "git branch -qD later; git tag -d old; git config --unset remote.bare.fetch; git config --unset remote.temps.fetch
         git for-each-ref --format='delete %(refname)' refs/remotes | git update-ref --stdin",
        "push --mirror $R",
        "v4",
    ),
];

fn app(project: &str) -> Result<App> {
    App::named(project, "v1")?.set("processes.web.instances", 1)
}

fn https_url(cluster: &Cluster, token: &str, project: &str) -> String {
    format!("https://ci:{token}@{}/git/{project}", cluster.nodes[0].config.listen_addr)
}

/// Returns the arguments with which git runs a shell script, so that the script has the repository's settings.
fn script_args(script: &str) -> [String; 3] {
    ["-c".to_owned(), format!("alias.script=!{FUNCTIONS}{script}"), "script".to_owned()]
}

fn try_script(repository: &Repository, script: &str) -> Result<Output> {
    repository.run(&script_args(script).each_ref().map(String::as_str))
}

fn run(repository: &Repository, script: &str) -> Result<String> {
    repository.git(&script_args(script).each_ref().map(String::as_str))
}

fn live_version(cluster: &Cluster, host: &str) -> Result<String> {
    let page = http_client::get(cluster.nodes[0].config.edge_addr, &format!("{host}.localhost"), "/")?;
    Ok(page.version().to_owned())
}

/// Runs each script, and checks the version that `host` then serves.
fn check_steps(cluster: &Cluster, repository: &Repository, host: &str, steps: &[(&str, &str)]) -> Result {
    for (script, expected) in steps {
        let output = run(repository, script)?;
        check_eq!(live_version(cluster, host)?, *expected, "{script}\n{output}");
    }
    Ok(())
}

/// Returns the branch and name of each preview that is not being removed.
fn previews(cluster: &Cluster, project: &str) -> Result<Vec<(String, String)>> {
    let listing = cluster.cli().json(&["previews", "list", "-p", project])?;
    let previews = json_list(&listing, "previews").iter().filter(|preview| preview["standing"] != "removing");
    Ok(previews.map(|preview| (json_str(preview, "branch"), json_str(preview, "environment"))).collect())
}

#[test]
#[ignore = "slow"]
fn git_remote_matches_a_bare_repository() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        compare_with_bare_repository(cluster, "plain", "temps://plain")
    })
}

#[test]
#[ignore = "slow"]
fn git_remote_over_https_matches_a_bare_repository() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        compare_with_bare_repository(cluster, "smart", &https_url(cluster, &cluster.cli().token, "smart"))
    })
}

/// Each push has the same exit code, statuses and resulting refs as against a bare repository.
fn compare_with_bare_repository(cluster: &Cluster, project: &str, url: &str) -> Result {
    let mut repository = Repository::init(cluster, project)?;
    repository.commit(&app(project)?, "Begin")?;
    repository.git(&["remote", "set-url", "temps", url])?;
    run(
        &repository,
        "git init -q --bare $PWD.git; git -C $PWD.git config receive.advertisePushOptions true
         git remote add bare $PWD.git",
    )?;
    for (n, (preparation, push, version)) in PUSHES.iter().enumerate() {
        // The helper reaches a different node each time, which lacks most objects.
        repository.use_nodes(cluster, &[n % cluster.nodes.len()]);
        run(&repository, preparation)?;
        let outcome = |remote: &str, listing: &str| -> Result<_> {
            let push = push.replace("push ", "push --porcelain ");
            let output = try_script(&repository, &format!("R={remote}; git {push}"))?;
            let refs = repository.git(&["ls-remote", "--refs", listing])?;
            let text = format!("{}\n{refs}", String::from_utf8_lossy(&output.stdout));
            let mut lines: Vec<_> =
                text.lines().filter(|line| line.contains('\t')).map(str::to_owned).collect();
            lines.sort();
            Ok(((output.status.success(), lines), String::from_utf8_lossy(&output.stderr).into_owned()))
        };
        let ((expected, _), (actual, stderr)) =
            (outcome("bare", "bare")?, outcome("temps", &format!("temps://{project}"))?);
        check_eq!(actual, expected, "{preparation}; git {push}\n{stderr}");
        check_eq!(live_version(cluster, project)?, *version, "{preparation}; git {push}\n{stderr}");
        let has_branch = expected.1.iter().any(|line| line.ends_with("\trefs/heads/größe/ü"));
        check_eq!(previews(cluster, project)?.len(), usize::from(has_branch), "{preparation}; git {push}");
    }
    Ok(())
}

/// Tags that git sends along never take production back.
#[test]
#[ignore = "slow"]
fn git_remote_deploys_only_the_newest_new_tag() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = Repository::init(cluster, "tags")?;
        let rules = "branches = { main = 'staging' }\ntags = { 'v*' = 'production' }".parse::<toml::Table>();
        repository.commit(&app("tags")?.set("push", rules.map_err(std::io::Error::other)?)?, "Begin")?;
        repository.git(&["config", "push.followTags", "true"])?;
        let steps = [
        (
            "git tag v1.1; version v9; git tag -am 9 v1.9; git tag -am x unrelated; version v10; git tag -am 10 v1.10
             git push temps main",
            "v10",
        ),
        ("empty untagged; git push temps main", "v10"),
        // A tag that was never pushed.
        ("git push --tags temps", "v10"),
        // An old pre-release on another branch.
        (
            "git tag v1.0-rc1 $(GIT_COMMITTER_DATE=2020-01-01T00:00:00 git commit-tree -p v1.1 -m side v1.1^{tree})
             git push --tags temps",
            "v10",
        ),
        // Tags that the cluster has deployed but does not list, as after an upgrade.
        ("git push --no-follow-tags temps :v1.9 :v1.10; git push temps main", "v10"),
        ("git tag v2.0 v1.9^{}; git push temps v2.0", "v9"),
        ("git tag -f v2.0 v1.10^{}; git push --force temps v2.0", "v10"),
        (
            "git tag v3.0 v1.9^{}; git tag -am rc v3.0-rc.1; git tag v3.1 $(git commit-tree -p HEAD -m '[skip deploy]' HEAD^{tree})
             git push temps v3.0 v3.0-rc.1 v3.1",
            "v9",
        ),
    ];
        check_steps(cluster, &repository, "tags", &steps)?;
        let listing = cluster.cli().json(&["deployments", "list", "-p", "tags", "-e", "production"])?;
        let tags = json_list(&listing, "deployments").iter().map(|d| json_str(&d["commit"], "reference"));
        check_eq!(tags.collect::<Vec<_>>(), ["v3.0", "v2.0", "v2.0", "v1.10"], "{listing}");
        Ok(())
    })
}

/// Shallow clones push without `--force`, and a commit that is not live can be pushed again.
#[test]
#[ignore = "slow"]
fn git_remote_serves_ci_clones_and_repeated_pushes() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = Repository::init(cluster, "again")?;
        repository.commit(&app("again")?, "Begin")?;
        let url = https_url(cluster, &cluster.cli_with_role("deployer", &["again"])?.token, "again");
        let from_ci = |url: &str| {
            format!(
            "rm -rf $PWD.ci; git clone -q --depth 1 file://$PWD $PWD.ci; cd $PWD.ci; git checkout -q --detach
             git push {url} HEAD:main"
        )
        };
        let steps = [
            (&*format!("version v2; {}", from_ci("temps://again")), "v2"),
            // The node got v2 from a shallow clone, so it must not claim to have v2's parent.
            ("git push --force -o accept=older-commit temps main~1:main", "v1"),
            (&*format!("version v3; {}", from_ci(&url)), "v3"),
            ("version v4; git push temps main", "v4"),
            (&*format!("empty between; version v5; {}", from_ci(&url)), "v5"),
            (&*format!("version v6; {}", from_ci("temps://again")), "v6"),
        ];
        check_steps(cluster, &repository, "again", &steps)?;
        for remote in ["temps".to_owned(), https_url(cluster, &cluster.cli().token, "again")] {
            cluster.cli().text(&["deployments", "rollback", "-p", "again", "-y"])?;
            check_eq!(live_version(cluster, "again")?, "v5", "after the rollback");
            if remote == "temps" {
                repository.assert_refused(&["push", "temps", "main~1:main"], "non-fast-forward")?;
                repository.assert_refused(
                    &["push", "--force-with-lease", "temps", "main"],
                    "without --force-with-lease",
                )?;
            }
            let output = run(&repository, &format!("git push {remote} main 2>&1"))?;
            check_eq!(live_version(cluster, "again")?, "v6", "{output}");
            check!(remote != "temps" || !output.contains("[new branch]"), "{output}");
        }
        let steps = [
            ("git branch master main~1; git push --all temps", "v6"),
            ("git branch -f master main; version v7; git push --all temps; git push --all temps", "v7"),
        ];
        check_steps(cluster, &repository, "again", &steps)
    })
}

#[test]
#[ignore = "slow"]
fn git_remote_accepts_sha256_and_explains_refusals() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = Repository::init(cluster, "long")?;
        std::fs::remove_dir_all(repository.directory.join(".git"))?;
        repository.git(&["init", "-q", "-b", "main", "--object-format=sha256"])?;
        repository.commit(&app("long")?, "Begin")?;
        let url = https_url(cluster, &cluster.cli().token, "long");
        let steps = [
            (&*format!("git push {url} main"), "v1"),
            ("version v2; git push temps://long main", "v2"),
            (&*format!("empty more; git push {url} main; version v3; git push {url} main"), "v3"),
        ];
        check_steps(cluster, &repository, "long", &steps)?;
        for remote in ["temps://long", &url] {
            repository.assert_refused(&["push", remote, "main~2:main"], "non-fast-forward")?;
        }
        let viewer = cluster.cli_with_role("viewer", &["long"])?.token;
        repository.assert_refused(&["push", &https_url(cluster, &viewer, "long"), "main"], "deployer")?;
        let bad_name = https_url(cluster, &cluster.cli().token, "Not_Valid");
        repository.assert_refused(&["push", &bad_name, "main"], "not a valid project name")
    })
}

#[test]
#[ignore = "slow"]
fn git_remote_names_previews_and_filters_paths() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let repository = Repository::init(cluster, "many-names")?;
        let app =
            app("many-names")?.set("preview.limit", 6)?.set("push.paths", vec!["./pages/**", "*.toml"])?;
        repository.commit(&app, "Begin")?;
        let long_name = ["a".repeat(120), "b".repeat(120)].join("/");
        let branches = [
            "修正/ログイン",
            "機能/検索",
            "fix/login",
            "fix-login",
            &format!("{long_name}1"),
            &format!("{long_name}2"),
        ];
        let refspecs = branches.map(|branch| format!("main:refs/heads/{branch}")).join(" ");
        // The seventh preview is refused, and the other refs are not.
        let output = try_script(
            &repository,
            &format!(
                "mkdir pages; echo 1 >pages/old; git add .; empty page; git push -o detach temps {refspecs} main:seventh"
            ),
        )?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        check!(stderr.matches("[new branch]").count() == 6 && stderr.contains("the limit is 6"), "{stderr}");
        check!(stderr.contains("to the preview fix-login"), "{stderr}");
        let names = previews(cluster, "many-names")?;
        check_eq!(names.len(), 6, "{names:?}");
        run(
            &repository,
            &format!("git push temps :fix/login :{long_name}1; empty more; git push temps main:fix-login"),
        )?;
        let remaining = previews(cluster, "many-names")?;
        check!(
            remaining.len() == 4 && remaining.iter().all(|preview| names.contains(preview)),
            "{remaining:?}"
        );
        cluster.cli().text(&["logs", "-p", "many-names", "-e", "機能/検索"])?;

        for (change, is_deployed) in [
            ("true", true),
            ("echo 1 >README", false),
            ("mkdir attic; git mv pages/old attic/", true),
            ("mkdir -p pages/new; echo 1 >pages/new/page", true),
        ] {
            let output =
                run(&repository, &format!("{change}; git add .; empty change; git push temps main"))?;
            check_eq!(output.contains("Deployment complete"), is_deployed, "{change}\n{output}");
        }
        let app = app.set("push.paths", vec!["pages", "pgaes"])?;
        repository.commit(&app, "Mistype a path")?;
        let output = run(&repository, "git push temps main main:refs/for/main 2>&1")?;
        check!(
            output.contains("\"pgaes\" in `paths`") && output.contains("Not deploying refs/for/main"),
            "{output}"
        );
        let output = run(&repository, "git push --dry-run temps main:refs/heads/fix-login/more 2>&1")?;
        check!(output.contains("cannot store both"), "{output}");
        repository.commit(&app.set("push.paths", vec!["src"])?, "Watch nothing")?;
        repository.assert_refused(&["push", "temps", "main"], "matches no file")
    })
}
