//! Starts a driver, and finds the cases that it has.

use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use temps_tests::error::{Context, Result};
use temps_tests::{check, paths};

/// Prefixes of the test runner's variables, which a driver must not inherit. With them, its Cargo would
/// recompile crates, and its nextest would use this run's profile.
const RUNNER_VARIABLES: [&str; 4] = ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_EXE_", "NEXTEST"];

/// Runs a driver, whose path is absolute or relative to `tests/`, and fails unless it exits with 0.
pub(crate) fn run(driver: &str, arguments: &[&str]) -> Result {
    let mut command = Command::new(in_tests(driver));
    command.args(arguments).current_dir(in_tests("..")).stdin(Stdio::null());
    command.env("TEMPS_BIN", path::absolute(paths::temps_binary()?)?);
    for (name, _) in env::vars_os() {
        if RUNNER_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let status = command.status().context(driver)?;
    check!(status.success(), "`{driver} {}` failed with {status}", arguments.join(" "));
    Ok(())
}

/// Returns the directory of the `temps` under test.
pub(crate) fn program_dir() -> Result<String> {
    directory_of(&paths::temps_binary()?)
}

pub(crate) fn directory_of(program: &Path) -> Result<String> {
    let mut dir = path::absolute(program)?;
    dir.pop();
    Ok(dir.display().to_string())
}

/// Checks that each case is the last argument of a call in the Rust source.
pub(crate) fn check_listed(source: &str, cases: &[String]) -> Result {
    check!(!cases.is_empty(), "found no cases");
    // The formatter puts a long argument on a line of its own.
    let source = source.replace(",\n    )", ")").replace("])", ")");
    let missing: Vec<_> = cases.iter().filter(|case| !source.contains(&format!("{case:?})"))).collect();
    check!(missing.is_empty(), "no test runs {missing:?}; add one for each in tests/tests/drivers");
    Ok(())
}

/// Returns the names of the modules `test_*.py` in a directory of `tests/`.
pub(crate) fn python_test_modules(dir: &str) -> Result<Vec<String>> {
    let mut modules = Vec::new();
    for entry in fs::read_dir(in_tests(dir))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        modules.extend(name.strip_suffix(".py").filter(|stem| stem.starts_with("test_")).map(str::to_owned));
    }
    Ok(modules)
}

/// Returns the keys of a top-level Python dictionary in which each entry starts a line.
pub(crate) fn dictionary_keys(file: &str, name: &str) -> Result<Vec<String>> {
    let source = read(file)?;
    let entries = source.lines().skip_while(|line| !line.starts_with(name)).take_while(|line| *line != "}");
    let keys = entries.filter_map(|line| line.strip_prefix("    \"")?.split('"').next());
    Ok(keys.map(str::to_owned).collect())
}

/// Reads a file in `tests/`.
pub(crate) fn read(file: &str) -> Result<String> {
    fs::read_to_string(in_tests(file)).context(file)
}

fn in_tests(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}
