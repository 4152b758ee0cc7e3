//! Walks all commands, and shows that each takes its cluster, project and environment from the flag, the variable
//! and the file, in that order. A new command is tested without being listed here.

use std::fs;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};

use super::fake_cluster::Recorder;
use super::{Cli, CliOutput, Console, finish};
use crate::exit::Code;
use crate::screen::testing::screen;
use crate::screen::{OutputOptions, TtyFlags};
use crate::settings::{Credentials, EnvVars, Settings};

/// In their order of precedence. Each has a cluster, a project and an environment that are named after it.
const SOURCES: [&str; 3] = ["flag", "variable", "file"];

/// Commands that use no cluster which exists already.
const LOCAL: [&str; 10] = [
    "login",
    "logout",
    "context",
    "config",
    "completions",
    "man",
    "import",
    "init",
    "cluster create",
    "backups check",
];
/// Commands that begin with SSH. The tests of servers run them.
const OVER_SSH: [&str; 2] = ["nodes add", "nodes upgrade"];
/// Commands whose project is no target: it is an optional link, or the scope of something new.
const WITH_OWN_PROJECT: [&str; 3] = ["databases create", "databases restore", "notifications add"];

/// Arguments for the commands that `1` in place of each required value does not satisfy.
const ARGUMENTS: &[(&str, &str)] = &[
    ("scale", "web=2"),
    ("env set", "KEY=value"),
    ("env rm", "KEY"),
    ("env import", "input"),
    ("secrets set", "KEY"),
    ("volumes adopt", "v1"),
    ("volumes rm", "v1"),
    ("assets purge", "--all"),
    ("projects set", "deploy.max_surge=2"),
    ("projects rm", "shop"),
    ("deployments why", "i1"),
    ("deployments logs", "5d41402"),
    ("deployments metrics", "5d41402"),
    ("deployments timeline", "5d41402"),
    ("databases create", "db --for shop"),
    ("databases restore", "db --as copy --for shop"),
    ("databases refresh", "db --from other"),
    ("databases connect", "db -- --version"),
    ("databases import", "db input"),
    ("databases export", "db output"),
    ("registries add", "registry.test --user ada"),
    ("repositories connect", "https://forge.test/shop.git"),
    ("notifications add", "--type webhook --name hook --url https://hook.test"),
    ("backups add", "nas --to /mnt/nas"),
    ("exec", "true"),
    ("tokens create", "ci --role viewer"),
    ("people add", "ada --role viewer"),
    ("people set", "ada --role viewer"),
    ("nodes reboot", "n1"),
    ("cluster address rm", "192.0.2.1"),
    ("cluster address add", "192.0.2.1 --virtual"),
];
const MAX_RUN_TIME: Duration = Duration::from_secs(30);

struct Setup {
    home: tempfile::TempDir,
    clusters: Vec<Recorder>,
}

impl Setup {
    async fn new() -> Self {
        let mut clusters = Vec::new();
        for source in SOURCES {
            clusters.push(Recorder::start(&format!("{source}-project"), &format!("{source}-stage")).await);
        }
        let home = tempfile::tempdir().unwrap();
        let mut config = "context = 'file'\nenvironment = 'file-stage'\n".to_owned();
        let mut credentials = Credentials::default();
        for (source, cluster) in SOURCES.iter().zip(&clusters) {
            config += &format!("[contexts.{source}]\nendpoints = ['{}']\n", cluster.endpoint);
            credentials.tokens.insert((*source).to_owned(), cluster.token.clone());
        }
        fs::write(home.path().join("config.toml"), config).unwrap();
        credentials.store(&home.path().join("credentials.toml")).unwrap();
        Self { home, clusters }
    }

    /// Runs a command line in a new directory of the project `file-project`.
    async fn run(&self, definition: &mut clap::Command, line: &str, variables: &[(&str, &str)]) -> CliOutput {
        let directory = tempfile::tempdir().unwrap();
        let project_file = "[project]\nname = 'file-project'\n[processes.web]\ncommand = 'true'\n";
        fs::write(directory.path().join("temps.toml"), project_file).unwrap();
        fs::write(directory.path().join("input"), "KEY=value\n").unwrap();
        for cluster in &self.clusters {
            cluster.requests.lock().clear();
        }
        let words = std::iter::once("temps").chain(line.split_whitespace());
        let cli = match definition.try_get_matches_from_mut(words) {
            Ok(matches) => Cli::from_arg_matches(&matches).unwrap(),
            Err(error) => return CliOutput { code: 2, stdout: String::new(), stderr: error.to_string() },
        };
        let config = self.home.path().join("config.toml").display().to_string();
        let common = [("TEMPS_CONFIG", config.as_str()), ("TEMPS_YES", "1"), ("TEMPS_PATIENCE", "5s")];
        let variables = EnvVars::from_pairs(common.iter().chain(variables).copied());
        let is_tty = TtyFlags { stderr: true, ..TtyFlags::default() };
        let (screen, stdout, stderr) = screen("value", OutputOptions { is_tty, ..OutputOptions::default() });
        let mut console =
            Console::new(Settings::load(cli.globals, variables).unwrap(), screen, directory.path().into());
        let command = Box::pin(console.execute(cli.words, clap::Command::new("temps")));
        // A command that polls waits for something that these clusters never do.
        let polling = async {
            while !self.clusters.iter().any(Recorder::is_polled) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let result = tokio::select! {
            result = command => result,
            () = polling => Ok(Code::Interrupted),
            () = tokio::time::sleep(MAX_RUN_TIME) => panic!("`{line}` hangs"),
        };
        CliOutput {
            code: finish(&mut console.screen, result).number(),
            stdout: stdout.text(),
            stderr: stderr.text(),
        }
    }

    fn exported(&self) -> [(&str, &str); 4] {
        [
            ("TEMPS_ENDPOINTS", &self.clusters[1].endpoint),
            ("TEMPS_TOKEN", &self.clusters[1].token),
            ("TEMPS_PROJECT", "variable-project"),
            ("TEMPS_ENVIRONMENT", "variable-stage"),
        ]
    }

    /// Returns the sources whose clusters got requests in the last run.
    fn contacted(&self) -> Vec<&str> {
        let clusters = SOURCES.into_iter().zip(&self.clusters);
        clusters
            .filter(|(_, cluster)| !cluster.requests.lock().is_empty())
            .map(|(source, _)| source)
            .collect()
    }

    fn requests(&self) -> String {
        self.clusters.iter().map(|cluster| cluster.requests.lock().join("\n")).collect()
    }
}

/// A command with its required arguments, and the long names of its flags for the target.
struct Leaf {
    name: String,
    arguments: String,
    project_flag: Option<String>,
    environment_flag: Option<String>,
}

fn leaves(prefix: &str, command: &clap::Command) -> Vec<Leaf> {
    let visible = command.get_subcommands().filter(|child| !child.is_hide_set());
    visible
        .flat_map(|child| {
            let name = format!("{prefix} {}", child.get_name()).trim().to_owned();
            if LOCAL.contains(&name.as_str()) {
                return Vec::new();
            }
            let mut found = leaves(&name, child);
            if !child.is_subcommand_required_set() {
                found.push(leaf(name, child));
            }
            found
        })
        .collect()
}

fn leaf(name: String, command: &clap::Command) -> Leaf {
    let flag = |id: &str| {
        let argument = command.get_arguments().find(|argument| argument.get_id() == id)?;
        Some(format!("--{}", argument.get_long()?))
    };
    let required = command.get_arguments().filter(|argument| argument.is_required_set());
    let ones =
        required.map(|argument| argument.get_long().map_or("1 ".to_owned(), |long| format!("--{long} 1 ")));
    let given = ARGUMENTS.iter().find(|(command, _)| *command == name);
    Leaf {
        arguments: given.map_or_else(|| ones.collect(), |(_, arguments)| (*arguments).to_owned()),
        project_flag: flag("project").filter(|_| !WITH_OWN_PROJECT.contains(&name.as_str())),
        environment_flag: flag("environment"),
        name,
    }
}

#[tokio::test]
async fn every_command_obeys_the_flag_then_the_variable_then_the_file() {
    let (setup, mut definition) = (Setup::new().await, Cli::command());
    let mut commands = leaves("", &definition);
    commands.retain(|leaf| !OVER_SSH.contains(&leaf.name.as_str()));
    assert!(commands.iter().filter(|leaf| leaf.environment_flag.is_some()).count() > 40);
    let mut faults = Vec::new();
    for Leaf { name, arguments, project_flag, environment_flag } in commands {
        let targets = [(project_flag, "project"), (environment_flag, "stage")];
        let targets: Vec<_> =
            targets.iter().filter_map(|(flag, kind)| Some((flag.as_ref()?, kind))).collect();
        let flags: String = targets.iter().map(|(flag, kind)| format!(" {flag} flag-{kind}")).collect();
        let runs = [
            (format!("{name} --context flag{flags} {arguments}"), &setup.exported()[..]),
            (format!("{name} {arguments}"), &setup.exported()[..]),
            (format!("{name} {arguments}"), &[]),
        ];
        for (source, (line, variables)) in SOURCES.into_iter().zip(runs) {
            let output = setup.run(&mut definition, &line, variables).await;
            let (requests, shown) = (setup.requests(), format!("{}{}", output.stdout, output.stderr));
            let mut expect = |is_true: bool, what: &str| {
                faults.extend((!is_true).then(|| format!("`{line}` with the {source}: {what}: {output:?}")));
            };
            expect(setup.contacted() == [source], &format!("it used the clusters {:?}", setup.contacted()));
            for (_, kind) in &targets {
                let is_used =
                    |source: &&str| format!("{requests}{shown}").contains(&format!("{source}-{kind}"));
                let mut used: Vec<_> = SOURCES.into_iter().filter(is_used).collect();
                // A deployment also says which project its directory names.
                if name == "deploy" && source != "file" && **kind == "project" {
                    used.retain(|other| *other != "file");
                }
                expect(used == [source], &format!("it used the {kind} of {used:?}"));
                let is_named = shown.contains(&format!("{source}-{kind}"));
                expect(is_named || output.code != 0 || source == "flag", &format!("it names no {kind}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn every_command_refuses_an_unknown_context() {
    let (setup, mut definition) = (Setup::new().await, Cli::command());
    let commands = leaves("", &definition).into_iter().map(|leaf| (leaf.name, leaf.arguments));
    let others = ["logout", "config show", "init --provision"].map(|name| (name.to_owned(), String::new()));
    for (name, arguments) in commands.chain(others) {
        let exported = [&setup.exported()[..], &[("TEMPS_CONTEXT", "rehearsal")]].concat();
        for (flag, variables) in [("--context rehearsal", &setup.exported()[..]), ("", &exported)] {
            let output = setup.run(&mut definition, &format!("{name} {flag} {arguments}"), variables).await;
            let is_refused = output.code == 2 && output.stderr.contains("there is no context \"rehearsal\"");
            assert!(is_refused && setup.contacted().is_empty(), "{name}: {output:?}");
        }
    }
}

#[tokio::test]
async fn variables_that_select_two_clusters_are_refused() {
    let (setup, mut definition) = (Setup::new().await, Cli::command());
    let context = [("TEMPS_CONTEXT", "flag")];
    let output = setup.run(&mut definition, "stop", &context).await;
    assert_eq!(setup.contacted(), ["flag"]);
    assert!(output.stderr.starts_with("Using the context flag.\n"), "{output:?}");
    let output = setup.run(&mut definition, "stop --context flag", &[]).await;
    assert!(output.stderr.contains("with  temps --context flag start -p file-project"), "{output:?}");
    let output = setup.run(&mut definition, "stop", &[&setup.exported()[..], &context].concat()).await;
    assert!(output.code == 2 && setup.contacted().is_empty(), "{output:?}");
}

#[tokio::test]
async fn a_deployment_of_another_target_is_left_alone() {
    let (setup, mut definition) = (Setup::new().await, Cli::command());
    for command in ["redeploy", "cancel", "pause", "resume", "promote"] {
        for (flags, origin) in
            [("", "temps.toml selects file-project"), ("-p flag-project", "selects file-stage")]
        {
            let line = format!("deployments {command} 7 --context flag {flags}");
            let output = setup.run(&mut definition, &line, &[]).await;
            let texts = ["#7 of flag-project (flag-stage)", origin, "-p flag-project -e flag-stage"];
            assert!(output.code == 6 && texts.iter().all(|text| output.stderr.contains(text)), "{output:?}");
            let count = setup.clusters[0].requests.lock().len();
            assert_eq!(count, 2, "only the versions and the deployment are read: {}", setup.requests());
        }
    }
}

#[tokio::test]
async fn all_leaves_only_the_flags() {
    let (setup, mut definition) = (Setup::new().await, Cli::command());
    for command in ["status", "deployments list", "domains list", "volumes list", "previews list", "audit"] {
        setup.run(&mut definition, &format!("{command} --all -p flag-project"), &setup.exported()).await;
        assert!(setup.requests().contains("flag-project"), "{command}");
        setup.run(&mut definition, &format!("{command} --all"), &setup.exported()).await;
        assert!(!setup.requests().contains("-project") && !setup.requests().contains("-stage"), "{command}");
    }
    for (flag, operation) in [("", "RemoveEnvironment "), ("--all", "RemoveProject ")] {
        setup.run(&mut definition, &format!("projects rm shop {flag}"), &setup.exported()).await;
        assert!(setup.requests().contains(operation), "{}", setup.requests());
    }
}
