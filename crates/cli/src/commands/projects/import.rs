//! `temps import`: generates a `temps.toml` from another tool's configuration.

use std::path::{Path, PathBuf};

use serde_json::json;
use temps_project::file::NAME;
use temps_project::import::{Dependency, ImportOptions, ImportResult, import};

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::output_file::{self, Content};
use crate::screen::escape;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Reads Compose files, Kamal's config/deploy.yml, fly.toml, app.json and Procfile. Settings with no equivalent in temps.toml are listed.\n\n\
    Examples:\n  temps import\n  temps import compose.yaml --merge compose.prod.yaml --main shop\n  temps import fly.toml -o -"
)]
pub struct ImportArgs {
    /// The file to import, or a directory to search for one
    #[arg(default_value = ".")]
    from: PathBuf,
    /// Output file; - for stdout [default: temps.toml next to the imported file]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
    /// The Compose service that becomes the application
    #[arg(long, value_name = "SERVICE")]
    main: Option<String>,
    /// Also import the Compose services with this profile; can be repeated
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// A Compose file to merge into the imported one; can be repeated
    #[arg(long, value_name = "FILE")]
    merge: Vec<PathBuf>,
}

pub(in crate::commands) fn run(console: &mut Console, args: &ImportArgs) -> Result<Code, Failure> {
    let cwd = console.cwd.clone();
    let display_path = |path: &Path| escape(&path.strip_prefix(&cwd).unwrap_or(path).display().to_string());
    let options = ImportOptions {
        main_service: args.main.clone(),
        profiles: args.profile.clone(),
        overrides: args.merge.iter().map(|path| cwd.join(path)).collect(),
    };
    let import_result = import(&cwd.join(&args.from), &options)?;
    if args.output.as_deref() == Some(Path::new("-")) {
        console.screen.write_stdout(import_result.text.as_bytes())?;
        print_notes(console, &import_result);
        for dependency in &import_result.dependencies {
            let (project, dir) = (escape(&dependency.project), escape(&dependency.directory));
            console.screen.note(&format!("- {project} would be a separate project, in {dir}/{NAME}."));
        }
        return Ok(Code::Success);
    }
    let output_path = args
        .output
        .as_ref()
        .map_or_else(|| default_output_path(&import_result.source_path), |output_path| cwd.join(output_path));
    let root = output_path.parent().unwrap_or(Path::new(".")).to_owned();
    let is_beside_source = root.canonicalize().ok()
        == import_result.source_path.parent().and_then(|path| path.canonicalize().ok());
    if import_result.lacks_application
        && args.main.is_none()
        && is_beside_source
        && output_path.ends_with(NAME)
    {
        let source = display_path(&import_result.source_path);
        let problem = format!("{source} starts only backing services, not the application beside it");
        if cwd.join(&args.from).is_dir() {
            return Err(Failure::usage(problem)
                .help("run `temps init` in that directory: it detects the application and its services")
                .help("if the application is in another file, name that; for a profile, add `--profile NAME`")
                .help("to import only the services, add `-o services/temps.toml`, or `--main SERVICE`"));
        }
        console
            .screen
            .warn(&format!("{problem}; with this {NAME}, `temps deploy` will not deploy that application"));
    }
    let file_path = |dependency: &Dependency| root.join(&dependency.directory).join(NAME);
    let files: Vec<PathBuf> =
        [output_path.clone()].into_iter().chain(import_result.dependencies.iter().map(file_path)).collect();
    for dependency in &import_result.dependencies {
        dependency.check_destination(&root)?;
    }
    let is_taken = |file: &Path| file.symlink_metadata().is_ok();
    if let Some(existing_file) = files.iter().find(|file| is_taken(file) && !args.force) {
        return Err(Failure::usage(format!("{} exists", display_path(existing_file)))
            .help("pass --force to overwrite the existing file, or print the generated file with `-o -`"));
    }
    write_file(&output_path, import_result.text.as_bytes())?;
    for dependency in &import_result.dependencies {
        write_file(&file_path(dependency), dependency.text.as_bytes())?;
        dependency.copy_files(&root).map_err(|error| Failure::other(escape(&error.to_string())))?;
    }
    if console.screen.is_json() {
        let dependency = |dependency: &Dependency| json!({ "file": display_path(&file_path(dependency)), "project": dependency.project });
        console.screen.print_json(&json!({
            "file": display_path(&output_path),
            "from": display_path(&import_result.source_path),
            "project": import_result.project,
            "image": text_or_null(import_result.image.as_deref().unwrap_or_default()),
            "others": import_result.dependencies.iter().map(dependency).collect::<Vec<_>>(),
            "left_out": import_result.notes,
        }))?;
        return Ok(Code::Success);
    }
    let names: Vec<_> = files.iter().map(|file| display_path(file)).collect();
    console.screen.print(&format!(
        "Wrote {} from {}.",
        names.join(", "),
        display_path(&import_result.source_path)
    ))?;
    print_notes(console, &import_result);
    let directory = output_path.parent().map(display_path).filter(|path| !path.is_empty());
    let directory = directory.as_deref().unwrap_or(".");
    console
        .screen
        .note(&format!("Review the result:  temps deploy {} {directory} --dry-run", import_result.project));
    if !import_result.dependencies.is_empty() {
        let commands: Vec<_> = import_result
            .dependencies
            .iter()
            .map(|dependency| format!("temps deploy ./{}", escape(&dependency.directory)))
            .collect();
        console.screen.note(&format!("Deploy the dependencies first:  {}", commands.join("; ")));
    }
    Ok(Code::Success)
}

/// Writes a generated file, and creates its directory.
pub(super) fn write_file(path: &Path, content: &[u8]) -> Result<(), Failure> {
    path.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .map_err(|error| Failure::other(format!("{}: {error}", escape(&path.display().to_string()))))?;
    output_file::write(path, Content::Settings, content)
}

/// Returns the path of a `temps.toml` next to the imported file, or in the parent directory if the file is in
/// Kamal's `config/` directory.
///
/// Any file with `deploy` in its name counts as a Kamal file, whatever its format. This keeps the behaviour
/// of released versions, which use the parent directory even for `config/compose.deploy.yml`.
fn default_output_path(source: &Path) -> PathBuf {
    let directory = source.parent().unwrap_or(Path::new("."));
    let is_kamal = source.file_name().is_some_and(|name| name.to_string_lossy().contains("deploy"));
    let root = if is_kamal && directory.ends_with("config") {
        directory.parent().unwrap_or(directory)
    } else {
        directory
    };
    root.join(NAME)
}

fn print_notes(console: &mut Console, imported: &ImportResult) {
    for line in &imported.notes {
        console.screen.note(&format!("- {}", escape(line)));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::default_output_path;

    #[test]
    fn default_output_is_in_project_root() {
        assert_eq!(default_output_path(Path::new("shop/compose.yaml")), Path::new("shop/temps.toml"));
        assert_eq!(default_output_path(Path::new("./config/deploy.yml")), Path::new("./temps.toml"));
    }
}
