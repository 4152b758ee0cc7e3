//! `temps init`: writes a first `temps.toml`, and sets up what the application needs.

mod provision;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use serde_json::json;
use temps_project::build_plan::{self, AvailableRuntimes, ProjectInput};
use temps_project::file::{self, Builder, NAME};
use temps_project::init::{InitOptions, draft};
use temps_project::needs::{self, Certainty, Need, NeedsInput, Remedy, waiting};
use temps_project::{Directory, context, import, names, text_file};

use super::declared;
use super::import::write_file;
use crate::commands::needs::Application;
use crate::commands::{Console, no_project_error};
use crate::exit::{Code, Failure};
use crate::screen::{ConfirmMode, escape};
use crate::settings::Target;

const HELP: &str =
    "Detects how to build the application and what it needs, such as a database, migrations, volumes
and secret keys. It writes what is certain, and lists the other needs. Without --provision or
--interactive, it asks nothing and needs no cluster. It changes no file but temps.toml.

Examples:
  temps init
  temps init apps/shop -p shop --provision
  temps init --provision -e staging                         # keeps an existing temps.toml
  temps init --builder bundle --command 'python3 app.py'    # as a local process";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct InitArgs {
    /// The project's directory
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// The project's name [default: the directory's name] [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// How to build the project [default: detected]
    #[arg(long, value_name = "NAME", value_parser = builder_parser())]
    builder: Option<Builder>,
    /// The command that starts the application, which must listen on $PORT [default: detected]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    command: Option<String>,
    /// The package to serve in a JavaScript workspace, such as apps/web
    #[arg(long, value_name = "PATH")]
    member: Option<String>,
    /// Create the databases and random keys that the application needs, and enable the settings in temps.toml
    /// that depend on them
    #[arg(long)]
    provision: bool,
    /// Like --provision, but ask before each step, and prompt for values that Temps cannot generate
    #[arg(long)]
    interactive: bool,
    /// The environment to set up with --provision or --interactive [default: production]
    /// [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    environment: Option<String>,
    /// Overwrite an existing temps.toml
    #[arg(long)]
    force: bool,
}

fn builder_parser() -> impl TypedValueParser<Value = Builder> {
    PossibleValuesParser::new(Builder::variants().into_iter().map(Builder::name))
        .try_map(|name| Builder::from_name(&name).ok_or("unknown builder"))
}

/// The result of writing or loading `temps.toml`, including what the application still requires.
struct Setup {
    project: String,
    /// The requirements that `temps.toml` alone does not satisfy, such as a database or a secret key.
    unmet: Vec<Need>,
    /// The variables that are known to have a value in the cluster.
    variables: BTreeSet<String>,
    needs_containers: bool,
    json: serde_json::Value,
}

impl InitArgs {
    pub(in crate::commands) fn provisions(&self) -> bool {
        self.provision || self.interactive
    }
}

pub(in crate::commands) async fn run(console: &mut Console, args: &InitArgs) -> Result<Code, Failure> {
    let directory = Directory::local(console.cwd.join(&args.directory));
    if !directory.is_dir() {
        return Err(Failure::usage(format!("there is no directory `{}`", args.shown_directory()))
            .help("to name the project, use  temps init -p NAME"));
    }
    let environment =
        console.environment(&Target { project: None, environment: args.environment.clone() })?;
    if args.interactive && !console.screen.options.is_tty.stdin {
        return Err(
            Failure::usage("--interactive needs a terminal").help("use --provision, which asks nothing")
        );
    }
    let provisions = args.provisions();
    let changes_file = args.builder.is_some() || args.command.is_some() || args.member.is_some();
    let mut setup = if args.force || directory.path().join(NAME).symlink_metadata().is_err() {
        write(console, args, &directory, &environment)?
    } else if provisions && !changes_file {
        load(console, args, &directory, &environment).await?
    } else {
        return Err(Failure::usage(format!("{} exists", escape(&args.shown_path())))
            .help("pass --force to overwrite it")
            .help("or pass only --provision, to keep it and create what the application needs"));
    };
    let project = setup.project.clone();
    let application = Application { project: &project, environment: &environment };
    if provisions {
        provide(console, args, &directory, application, &mut setup).await?;
    }
    if console.screen.is_json() {
        setup.json["unmet_needs"] = application.to_json(&setup.unmet);
        console.screen.print_json(&setup.json)?;
        return Ok(Code::Success);
    }
    if !setup.unmet.is_empty() {
        let names = Vec::from_iter(setup.unmet.iter().map(|need| need.name.as_str())).join(", ");
        console.screen.warn(&format!("still missing: {names}; the steps are listed above"));
    }
    let mut arguments = args.shown_directory();
    if file::project_name(&directory).as_ref() != Some(&project) {
        arguments.push_str(&format!(" -p {project}"));
    }
    arguments.extend(args.environment.as_ref().map(|name| format!(" -e {name}")));
    let waits = |remedy: &Remedy| matches!(remedy, Remedy::Setting(line) if matches!(line.certainty, Certainty::Waiting(_)));
    let mut steps = setup.unmet.iter().flat_map(|need| &need.remedies);
    if !provisions && steps.any(|remedy| remedy.creates_value() || waits(remedy)) {
        console.screen.note(&format!(
            "Create its databases and keys, and turn on the settings that wait:  temps init {arguments} --provision"
        ));
    }
    console
        .screen
        .note("These needs can be incomplete: Temps reads the project's files, but does not run them.");
    console.screen.note(&format!("Deploy it:  temps deploy {arguments}"));
    Ok(Code::Success)
}

impl InitArgs {
    fn shown_directory(&self) -> String {
        escape(&self.directory.display().to_string())
    }

    fn shown_path(&self) -> String {
        let path = self.directory.join(NAME);
        path.strip_prefix(".").unwrap_or(&path).display().to_string()
    }
}

/// Writes a new `temps.toml`, and prints what the application still requires.
fn write(
    console: &mut Console,
    args: &InitArgs,
    directory: &Directory,
    environment: &str,
) -> Result<Setup, Failure> {
    let import_hint = import::find_source(directory.path()).map(|source| {
        let name = escape(&source.strip_prefix(directory.path()).unwrap_or(&source).display().to_string());
        format!("to use the settings in {name} instead:  temps import {} --force", args.shown_directory())
    });
    let project = console.settings.project(args.project.as_deref(), None).map(|project| project.value);
    let options = InitOptions {
        project: project.as_deref(),
        builder: args.builder,
        command: args.command.as_deref(),
        member: args.member.as_deref(),
    };
    let mut file = draft(directory, options)
        .map_err(|error| import_hint.iter().fold(Failure::from(error), Failure::help))?;
    write_file(&directory.path().join(NAME), file.text.as_bytes())?;
    file.notes.extend(import_hint);
    let application = Application { project: &file.project, environment };
    if !console.screen.is_json() {
        console.screen.print(&escape(&format!(
            "Wrote {} for {} ({}).",
            args.shown_path(),
            file.project,
            file.summary
        )))?;
        if !file.needs.is_empty() {
            let plan = application.describe(&file.needs);
            console
                .screen
                .note(&format!("It needs the following. The settings are in the file, as comments if they wait for --provision.\n{plan}"));
        }
        if !file.variables.is_empty() {
            console.screen.note("- the end of the file lists the variables that the project names; set those that production needs");
        }
        for note in &file.notes {
            console.screen.note(&format!("- {}", escape(note)));
        }
    }
    let json = json!({
        "file": args.shown_path(),
        "project": file.project,
        "builder": file.builder.name(),
        "detected": file.summary,
        "notes": file.notes,
        "needs": application.to_json(&file.needs),
        "variables": Vec::from_iter(file.variables.iter().map(|named| json!({ "name": named.name, "file": named.file }))),
    });
    // Keep only the steps that the user still has to take. Settings marked `Certainty::Certain` are already
    // active in the new file. The `rehearse` setting is optional, because migrations work without it.
    retain_steps(
        &mut file.needs,
        |remedy| !matches!(remedy, Remedy::Setting(line) if line.certainty == Certainty::Certain || line.key == "rehearse"),
    );
    Ok(Setup {
        project: file.project,
        unmet: file.needs,
        variables: BTreeSet::new(),
        needs_containers: file.builder != Builder::Bundle,
        json,
    })
}

/// Loads the existing `temps.toml`, and prints what the application still requires.
async fn load(
    console: &mut Console,
    args: &InitArgs,
    directory: &Directory,
    environment: &str,
) -> Result<Setup, Failure> {
    let mut file = file::load(directory, environment).map_err(Failure::usage)?;
    let named = file.project.clone().map(|name| (name, directory.path().join(NAME)));
    let project =
        console.settings.project(args.project.as_deref(), named).ok_or_else(no_project_error)?.value;
    names::check("project", &project).map_err(Failure::usage)?;
    if file.build.image.is_some() {
        return Err(Failure::usage("temps.toml deploys a prebuilt image, whose needs Temps cannot detect")
            .help("use `temps databases create` and `temps secrets set`"));
    }
    let application = Application { project: &project, environment };
    let context = &context::resolve(directory, &mut file.build)?;
    let input = ProjectInput { directory: context, file: &file, missing_file: None };
    let plan = &build_plan::choose(input, AvailableRuntimes::Both)?;
    let cluster_variables = &application.variable_names(&console.client()?).await?;
    let report = needs::find(directory, NeedsInput { file: &file, plan, context, cluster_variables });
    if report.is_abandoned {
        console.screen.warn(needs::NOT_EXAMINED);
    }
    let mut unmet = report.needs;
    // Omit the reminder to run `--provision`, because this command is about to do that work.
    unmet.retain(|need| need.name != Need::PROVISION);
    let list = if unmet.is_empty() {
        "nothing more.".to_owned()
    } else {
        format!("the following.\n{}", application.describe(&unmet))
    };
    console.screen.note(&format!("Kept {}. {project} needs {list}", escape(&args.shown_path())));
    let json = json!({ "file": args.shown_path(), "project": project, "needs": application.to_json(&unmet) });
    Ok(Setup {
        project,
        unmet,
        variables: cluster_variables.clone(),
        needs_containers: !matches!(
            build_plan::choose(input, AvailableRuntimes::Processes),
            Ok(build_plan::BuildPlan::Bundle)
        ),
        json,
    })
}

/// Creates the environment and its missing databases and variables. Then uncomments the settings in
/// `temps.toml` that depend on those variables.
async fn provide(
    console: &mut Console,
    args: &InitArgs,
    directory: &Directory,
    application: Application<'_>,
    setup: &mut Setup,
) -> Result<(), Failure> {
    if setup.unmet.iter().flat_map(|need| &need.remedies).any(provision::is_in_cluster) {
        let mode = if args.interactive { ConfirmMode::Prompt } else { ConfirmMode::AssumeYes };
        setup.variables = provision::run(console, directory, application, setup, mode).await?;
    } else {
        let target = (application.project, application.environment);
        declared::create(&console.client()?, target, declared::names_in(directory)).await?;
    }
    let text = text_file::read_from_dir(directory, NAME, file::MAX_BYTES)
        .map_err(|error| Failure::other(format!("{}: {error}", escape(&args.shown_path()))))?;
    let (text, lines) = waiting::turn_on(&text, &setup.variables);
    if !lines.is_empty() {
        write_file(&directory.path().join(NAME), text.as_bytes())?;
        let list = String::from_iter(lines.iter().map(|line| format!("\n  {}", escape(line))));
        console.screen.note(&format!("Turned on in {}:{list}", escape(&args.shown_path())));
    }
    retain_steps(&mut setup.unmet, |remedy| {
        let is_on = matches!(remedy, Remedy::Setting(setting) if lines.iter().any(|line| line.starts_with(&setting.line())));
        !is_on && !remedy.variable().is_some_and(|name| setup.variables.contains(name))
    });
    Ok(())
}

/// Keeps only the remedies (steps that satisfy a requirement) for which `is_open` returns true. Removes each
/// requirement that has no remedies left.
fn retain_steps(needs: &mut Vec<Need>, is_open: impl Fn(&Remedy) -> bool) {
    needs.retain_mut(|need| {
        need.remedies.retain(&is_open);
        !need.remedies.is_empty()
    });
}
