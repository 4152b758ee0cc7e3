//! Installs Temps from its packages and with Cargo.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "needs root"]
fn debian_package_runs_a_node() -> Result {
    run("packages/run", &[&program_dir()?, "debian"])
}

#[test]
#[ignore = "needs root"]
fn install_script_checks_its_downloads() -> Result {
    run("packages/run", &[&program_dir()?, "script"])
}

#[test]
#[ignore = "needs root"]
fn cargo_installs_from_a_path() -> Result {
    run("packages/run", &[&program_dir()?, "path"])
}

#[test]
#[ignore = "needs root"]
fn cargo_installs_from_git() -> Result {
    run("packages/run", &[&program_dir()?, "git"])
}

#[test]
#[ignore = "needs root"]
fn cargo_installs_the_client() -> Result {
    run("packages/run", &[&program_dir()?, "client"])
}
