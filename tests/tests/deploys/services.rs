//! Several services of one repository, and builds that go from staging to production.

use temps_tests::app::App;
use temps_tests::clients::cli::CliOutput;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

const NAMES: [&str; 3] = ["pricing", "api", "web"];

struct Team {
    cluster: Cluster,
    repository: Repository,
}

impl Team {
    fn start() -> Result<Self> {
        let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
        let repository = Repository::init(&cluster, "shop")?;
        Ok(Self { cluster, repository })
    }

    /// Commits the services, each in the directory of its name, and returns the commit's hash.
    fn commit(&self, apps: &[App]) -> Result<String> {
        for app in apps {
            let written = app.write(self.cluster.root(), Backend::Processes)?;
            self.run_ok(&format!("rm -rf {0}; mv '{1}' {0}", app.project(), written.display()))?;
        }
        self.repository.git(&["add", "."])?;
        self.repository.git(&["commit", "-qm", "Change"])?;
        Ok(self.repository.git(&["rev-parse", "HEAD"])?.trim().to_owned())
    }

    fn run(&self, script: &str) -> Result<CliOutput> {
        self.cluster.cli().run_script(&self.repository.directory, script)
    }

    fn run_ok(&self, script: &str) -> Result<String> {
        let output = self.run(script)?;
        check!(output.code == 0 && !output.stderr.contains("cancel"), "{script}: {output:#?}");
        Ok(output.stdout)
    }

    fn check_refused(&self, script: &str, reason: &str) -> Result {
        // The probation after a rollback ends by itself, which changes the list too.
        let before = wait::find("all releases to pass their probation", DEPLOY_TIMEOUT, || {
            let listing = self.run_ok("temps deployments list --all --json");
            let is_on_probation = |text: &String| {
                let list = serde_json::from_str(text).unwrap_or_default();
                json_list(&list, "deployments").iter().any(|d| d["promotable"] == true)
            };
            (!listing.as_ref().is_ok_and(is_on_probation)).then_some(listing)
        })??;
        let output = self.run(script)?;
        check!(output.code != 0 && output.stderr.contains(reason), "{script}: {output:#?}");
        check_eq!(
            self.run_ok("temps deployments list --all --json")?,
            before,
            "the deployments after {script}"
        );
        Ok(())
    }

    fn version_at(&self, name: &str) -> Result<String> {
        let page = http_client::get(self.cluster.edges()[0].address, &format!("{name}.localhost"), "/")?;
        Ok(page.version().to_owned())
    }

    fn versions(&self) -> Result<Vec<String>> {
        NAMES.iter().map(|name| self.version_at(name)).collect()
    }
}

fn app(name: &str, version: &str) -> Result<App> {
    App::named(name, version)?.set("processes.web.instances", 1)
}

fn all(version: &str) -> Result<Vec<App>> {
    NAMES.iter().map(|name| app(name, version)).collect()
}

#[test]
fn services_stop_at_a_failure_and_go_back_to_a_commit() -> Result {
    let team = Team::start()?;
    let first = team.commit(&all("v1")?)?;
    team.run_ok("temps deploy pricing api web -y")?;
    team.check_refused("temps deploy pricing apu web -y", "there is no directory `apu`")?;
    team.check_refused("temps deploy pricing api ./pricing -y", "pricing")?;

    let broken = app("api", "v2")?.set("processes.web.command", "exit 1")?;
    team.commit(&[app("pricing", "v2")?, broken, app("web", "v2")?])?;
    let output = team.run("temps deploy pricing api web -y --json")?;
    let phases = output.json()?["services"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|s| s["phase"].clone())
        .collect::<Vec<_>>();
    check!(output.code != 0 && phases[0] == "succeeded" && phases[2] == "cancelled", "{output:#?}");
    check_eq!(team.versions()?, ["v2", "v1", "v1"], "after the failure");

    team.check_refused(
        "temps deploy -p pricing,api,web --from production -e preprod",
        "may not belong together",
    )?;

    let repaired = team.commit(&[app("api", "v3")?])?;
    let summary = team.run_ok("temps deploy pricing api web -y")?;
    check!(
        summary.lines().any(|line| line.starts_with("pricing") && line.contains("unchanged")),
        "{summary}"
    );
    check_eq!(team.versions()?, ["v2", "v3", "v2"], "after the repair");

    team.check_refused("temps rollback -p pricing,api,web --to abcdef1 -y", "abcdef1")?;
    for (commit, expected) in [(&first, ["v1"; 3]), (&first, ["v1"; 3]), (&repaired, ["v2", "v3", "v2"])] {
        team.run_ok(&format!("temps rollback -p pricing,api,web --to {commit} -y"))?;
        check_eq!(team.versions()?, expected, "after the rollback");
    }
    check!(team.run_ok("temps status -p api")?.contains(&repaired[..7]), "the status lacks the commit");

    team.check_refused("echo one | temps secrets set KEY -p api,wbe --restart", "wbe")?;
    check!(!team.run_ok("temps secrets list -p api")?.contains("KEY"), "the secret was set in one service");
    let pids = || NAMES.map(|name| team.cluster.app_pids(name));
    let before = pids();
    team.run_ok("echo one | temps secrets set KEY -p api,web --restart")?;
    check_eq!(
        Vec::from_iter(before.iter().zip(pids()).map(|(a, b)| *a == b)),
        [true, false, false],
        "the processes"
    );
    team.cluster.close()
}

#[test]
fn rollback_finds_a_commit_that_a_push_has_skipped_but_none_that_never_ran() -> Result {
    let team = Team::start()?;
    let app = |name: &str, version| app(name, version)?.set("push.paths", vec![name]);
    let push = |name: &str| team.repository.git(&["push", &format!("temps://{name}/{name}"), "main"]);
    team.commit(&[app("api", "v1")?, app("web", "v1")?])?;
    team.run_ok("temps deploy api/ web/ -y")?;
    let skipped = team.commit(&[app("web", "v2")?])?;
    check!(push("api")?.contains("nothing in the watched paths"), "the push was not skipped");
    team.run_ok("temps deploy web/ -y")?;
    let partial = team.commit(&[app("api", "v3")?, app("web", "v3")?])?;
    team.run_ok("temps deploy api/ -y")?;

    team.check_refused(&format!("temps rollback -p api,web --to {partial} -y"), "web (production) cannot")?;
    team.run_ok(&format!("temps rollback -p api,web --to {skipped} -y"))?;
    check_eq!([team.version_at("api")?, team.version_at("web")?], ["v1", "v2"], "the versions");
    team.cluster.close()
}

#[test]
fn production_takes_the_build_of_staging_with_its_own_settings() -> Result {
    let team = Team::start()?;
    let shop = |version: &str| {
        app("web", version)?
            .set("routes.domains", vec!["shop.localhost"])?
            .set("environments.staging.env.VERSION", format!("{version}-staging"))
    };
    let first = team.commit(&[shop("v1")?])?;
    team.run_ok("temps deploy web/ -e staging")?;
    team.commit(&[shop("v2")?])?;
    team.run_ok("temps deploy web/ -e staging; rm -r web")?;
    team.check_refused("temps deploy -p web --from stagign -y", "staging")?;
    team.check_refused("temps deploy -p web --from staging -e staging", "name another target")?;
    team.check_refused("temps deploy -p web --from '' -y", "--from is empty")?;

    team.run_ok(&format!("temps deploy -p web --from {first} -y"))?;
    check_eq!(team.version_at("shop")?, "v1", "production");
    let deployment = team.run("temps deploy -p web --from staging -y --json")?.json()?["deployment"].clone();
    check_eq!(
        [team.version_at("shop")?, team.version_at("web-staging")?],
        ["v2", "v2-staging"],
        "the versions"
    );
    let repeated = team.run("temps deploy -p web --from 2 -y --json")?.json()?;
    check!(repeated["no_change"] == true && repeated["deployment"] == deployment, "{repeated}");
    team.check_refused("temps deploy -p web --from 1 -y", "--accept older-commit")?;

    team.run_ok("temps rollback -p web --to r3 -y")?;
    check_eq!(team.version_at("shop")?, "v1", "production after the rollback");

    let head = team.run_ok("git reset -q --hard; git -c user.name=Ann -c user.email=ann@example.com commit -q --allow-empty -m Empty; git rev-parse HEAD")?;
    team.run_ok("echo draft > web/notes; git add web; temps deploy web/ -e staging")?;
    team.check_refused(&format!("temps deploy -p web --from {} -y", head.trim()), "has no commit")?;
    team.cluster.close()
}
