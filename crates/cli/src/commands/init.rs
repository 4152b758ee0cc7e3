//! `temps init`: writes a first `temps.toml`.

use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use serde_json::json;
use temps_project::file::{Builder, NAME};
use temps_project::init::{InitOptions, draft};
use temps_project::{Directory, import};

use super::Console;
use super::import::write_file;
use crate::exit::{Code, Failure};
use crate::screen::escape;

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Needs no cluster, and changes no other file.\n\n\
    Examples:\n  temps init\n  temps init apps/shop -p shop\n  temps init --builder bundle --command 'python3 app.py'    # as a local process")]
pub struct InitArgs {
    /// The project's directory
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// The project's name [default: the directory's name]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// How to build the project [default: detected]
    #[arg(long, value_name = "NAME", value_parser = builder_parser())]
    builder: Option<Builder>,
    /// The command that starts the application, which must listen on $PORT [default: detected]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    command: Option<String>,
    /// Overwrite an existing temps.toml
    #[arg(long)]
    force: bool,
}

fn builder_parser() -> impl TypedValueParser<Value = Builder> {
    PossibleValuesParser::new(Builder::variants().into_iter().map(Builder::name))
        .try_map(|name| Builder::from_name(&name).ok_or("unknown builder"))
}

pub(super) fn run(console: &mut Console, args: &InitArgs) -> Result<Code, Failure> {
    let directory = Directory::local(console.cwd.join(&args.directory));
    let shown_directory = escape(&args.directory.display().to_string());
    if !directory.is_dir() {
        return Err(Failure::usage(format!("there is no directory `{shown_directory}`"))
            .help("to name the project, use  temps init -p NAME"));
    }
    let path = directory.path().join(NAME);
    let shown_path = args.directory.join(NAME);
    let shown_path = shown_path.strip_prefix(".").unwrap_or(&shown_path).display().to_string();
    if path.symlink_metadata().is_ok() && !args.force {
        return Err(
            Failure::usage(format!("{} exists", escape(&shown_path))).help("pass --force to overwrite it")
        );
    }
    let import_hint = import::find_source(directory.path()).map(|source| {
        let name = escape(&source.strip_prefix(directory.path()).unwrap_or(&source).display().to_string());
        format!("to use the settings in {name} instead:  temps import {shown_directory} --force")
    });
    let options = InitOptions {
        project: args.project.as_deref(),
        builder: args.builder,
        command: args.command.as_deref(),
    };
    let file = draft(&directory, options)
        .map_err(|error| import_hint.iter().fold(Failure::from(error), Failure::help))?;
    write_file(&path, file.text.as_bytes())?;
    let notes: Vec<_> = file.notes.into_iter().chain(import_hint).collect();
    if console.screen.is_json() {
        console.screen.print_json(&json!({
            "file": shown_path, "project": file.project, "builder": file.builder.name(), "detected": file.summary, "notes": notes,
        }))?;
        return Ok(Code::Success);
    }
    console.screen.print(&format!(
        "Wrote {} for {} ({}).",
        escape(&shown_path),
        file.project,
        escape(&file.summary)
    ))?;
    for note in &notes {
        console.screen.note(&format!("- {}", escape(note)));
    }
    console.screen.note(&format!("Deploy it:  temps deploy {shown_directory}"));
    Ok(Code::Success)
}
