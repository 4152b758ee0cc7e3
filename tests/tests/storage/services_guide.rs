//! Runs the commands of docs/applications/services.md, and compares their output with the guide's.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestKind, RequestMix};
use temps_tests::{check, check_eq, databases};

const SERVICES: [&str; 3] = ["pricing", "api", "web"];
const GUIDE: &str = include_str!("../../../docs/applications/services.md");

struct Reader<'a> {
    cluster: &'a Cluster,
    /// The sections that are still to be read, as their titles and texts.
    sections: Vec<(&'static str, &'static str)>,
}

impl Reader<'_> {
    fn run(&self, script: &str) -> Result<(i32, String)> {
        let mut cli = databases::cli(self.cluster);
        cli.variables.clear();
        for role in ["AUTHOR", "COMMITTER"] {
            cli = cli
                .with_env(&format!("GIT_{role}_NAME"), "Ann")
                .with_env(&format!("GIT_{role}_EMAIL"), "ann@example.com");
        }
        let output =
            cli.run_script(&self.cluster.root().join("services"), &format!("exec 2>&1; {script}"))?;
        writeln!(io::stdout(), "$ {script}\n{}", output.stdout)?;
        Ok((output.code, output.stdout))
    }

    fn run_ok(&self, script: &str) -> Result<String> {
        let (code, output) = self.run(script)?;
        check_eq!(code, 0, "the exit code of {script}");
        Ok(output)
    }

    /// Follows the guide to the end of the section `title`.
    fn follow_to(&mut self, title: &str) -> Result {
        let end =
            self.sections.iter().position(|(known, _)| *known == title).expect("a section of the guide");
        for (_, text) in self.sections.drain(..=end).collect::<Vec<_>>() {
            for (language, block) in text.split("```").skip(1).step_by(2).filter_map(|b| b.split_once('\n')) {
                match language {
                    "sh" => _ = self.run_ok(block)?,
                    "console" => self.compare_session(block)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn compare_session(&self, block: &str) -> Result {
        let mut output = Vec::new();
        for line in block.lines().filter(|line| *line != "...") {
            match line.strip_prefix("$ ") {
                Some(command) => output = self.run_ok(command)?.lines().map(without_names).collect(),
                None => check!(output.contains(&without_names(line)), "the output lacks: {line}"),
            }
        }
        Ok(())
    }

    /// Returns the image of each of a project's containers, by the container's ID.
    fn containers(&self, project: &str) -> Result<BTreeMap<String, String>> {
        let all = self.cluster.containers_of(project)?.into_iter().map(|found| found.container);
        Ok(all.filter(|container| container.state == "running").map(|c| (c.id, c.image)).collect())
    }

    fn check_same_images(&self) -> Result {
        for project in SERVICES {
            let images: Vec<_> = self.containers(project)?.into_values().collect();
            check_eq!(images, vec![images[0].clone(); 3], "the images of {project} in both environments");
        }
        Ok(())
    }

    fn page(&self, host: &str) -> Result<String> {
        Ok(http_client::get(self.cluster.edges()[0].address, host, "/")?.text())
    }
}

/// Leaves out commits and releases. The databases use some release numbers too.
fn without_names(line: &str) -> String {
    let is_hash = |word: &str| word.len() == 7 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_release = |word: &str| word.strip_prefix('r').is_some_and(|digits| digits.parse::<u64>().is_ok());
    line.split_whitespace().filter(|word| !is_hash(word) && !is_release(word)).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs Docker"]
fn guide_ships_three_services_to_production_and_back() -> Result {
    let cluster = databases::start_cluster(3)?;
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/services");
    let copy =
        cluster.cli().run_script(&example, &format!("cp -r . '{}/services'", cluster.root().display()))?;
    check_eq!(copy.code, 0, "{copy:?}");
    let sections = GUIDE.split("\n## ").filter_map(|section| section.split_once('\n')).collect();
    let mut reader = Reader { cluster: &cluster, sections };

    reader.follow_to("Set up the cluster")?;
    let inventory = "temps secrets list -p api --json; temps deployments list --all --json";
    let before = reader.run_ok(inventory)?;
    reader.run_ok("./setup")?;
    check_eq!(reader.run_ok(inventory)?, before, "the cluster after a second setup");

    reader.follow_to("Put staging's build into production")?;
    reader.check_same_images()?;
    databases::query(&cluster, "shop-db", "insert into customers (email) values ('ann@shop.test')")?;
    let load =
        Load::start(cluster.edges(), RequestMix::new("web.localhost", vec![(RequestKind::Page, 10.0)]));

    let before = [reader.containers("pricing")?, reader.containers("api")?];
    reader.follow_to("Change one service")?;
    reader.check_same_images()?;
    check!(reader.page("web.localhost")?.contains("release-2"), "the change is not live");
    reader.follow_to("Go back to a commit")?;
    check!(reader.page("web.localhost")?.contains("release-1"), "the change is still live");
    check_eq!([reader.containers("pricing")?, reader.containers("api")?], before, "the other services");

    reader.follow_to("Refresh staging's data")?;
    check_eq!(reader.sections, [], "the sections that were not followed");
    check_refresh(&reader)?;
    let report = load.stop()?;
    writeln!(io::stdout(), "{}", report.table())?;
    check!(report.has_no_failures() && report.requests > 100, "{}", report.table());
    cluster.close()
}

fn check_refresh(reader: &Reader) -> Result {
    let emails = || {
        ["shop-db", "shop-staging-db"]
            .map(|name| databases::query(reader.cluster, name, "select email from customers"))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    let expected = ["ann@shop.test", "customer-1@example.com"];
    check_eq!(emails()?, expected, "the addresses after the refresh");
    check!(
        reader.page("web-staging.localhost")?.contains("Join 1 customers"),
        "staging does not see the data"
    );
    // The policy would hide every row from the statement that anonymises it.
    let hide = "create table notes (text text); alter table notes enable row level security, force row level security";
    databases::query(reader.cluster, "shop-db", hide)?;
    for (arguments, reason) in [
        ("shop-db --from shop-staging-db -y", "is used by a production environment"),
        (
            "shop-staging-db --from shop-db -y -- psql -c 'update notes set text = null'",
            "shop-staging-db was not changed",
        ),
    ] {
        let (code, output) = reader.run(&format!("temps databases refresh {arguments}"))?;
        check!(code != 0 && output.contains(reason), "{output}");
    }
    check_eq!(emails()?, expected, "the addresses after the refusals");
    let leftovers = reader.run_ok("temps databases list; temps volumes list")?;
    check!(!leftovers.contains("refresh"), "{leftovers}");
    Ok(())
}
