//! Tests framework support by running the generated build steps and configuration.

#![cfg(test)]

mod commands;
mod inputs;
mod nginx;
mod origin;
mod servers;
mod steps;
mod workspaces;

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use temps_project::build_plan::{AvailableRuntimes, BuildPlan, ProjectInput, choose};
use temps_project::{Directory, ProjectError, file};

type Files<'a> = &'a [(&'a str, &'a str)];

fn create_project(files: Files<'_>) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in [("temps.toml", "")].iter().chain(files) {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

fn plan_build(root: &Path) -> BuildPlan {
    let directory = Directory::local(root);
    let file = file::load(&directory, "production").unwrap();
    choose(
        ProjectInput { directory: &directory, file: &file, missing_file: None },
        AvailableRuntimes::Containers,
    )
    .unwrap()
}

fn generate_dockerfile(files: Files<'_>) -> String {
    match plan_build(create_project(files).path()) {
        BuildPlan::Image { generated: Some(detected), .. } => detected.dockerfile,
        other => unreachable!("{other:?}"),
    }
}

fn try_generate(root: &Path) -> Result<String, ProjectError> {
    let directory = Directory::local(root);
    let file = file::load(&directory, "production").unwrap();
    let input = ProjectInput { directory: &directory, file: &file, missing_file: None };
    match choose(input, AvailableRuntimes::Containers)? {
        BuildPlan::Image { generated: Some(detected), .. } => Ok(detected.dockerfile),
        other => unreachable!("{other:?}"),
    }
}

/// Runs the step that contains `part`, with `root` in place of the image's `/app` and `/usr/local/bin`.
fn run_step(root: &Path, dockerfile: &str, part: &str) -> String {
    let place = root.canonicalize().unwrap().display().to_string();
    let command = find_run_command(dockerfile, part).replace("/usr/local/bin/", "/app/");
    run_shell(root, &command.replace(" /app/", &format!(" {place}/")).replace("#/app", &format!("#{place}")))
}

/// Returns the shell command of the first `RUN` step that contains `part`.
fn find_run_command(dockerfile: &str, part: &str) -> String {
    let mut steps = dockerfile.lines().filter_map(|line| line.strip_prefix("RUN "));
    let words = steps.find(|line| line.contains(part)).expect(part).split(' ');
    words.skip_while(|word| word.starts_with("--mount=")).collect::<Vec<_>>().join(" ")
}

/// Runs a shell command, asserts that it succeeds, and returns its output.
fn run_shell(directory: &Path, command: &str) -> String {
    let output = Command::new("sh").args(["-c", command]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}
