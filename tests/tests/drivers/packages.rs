//! Installs Temps from its packages and with Cargo.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "timed"]
fn debian_package_runs_a_node_timed() -> Result {
    run("packages/run", &[&program_dir()?, "debian"])
}

#[test]
#[ignore = "needs root"]
fn install_script_checks_its_downloads() -> Result {
    run("packages/run", &[&program_dir()?, "script"])
}

#[test]
#[ignore = "timed"]
fn cargo_installs_from_a_path_timed() -> Result {
    run("packages/run", &[&program_dir()?, "path"])
}

#[test]
#[ignore = "timed"]
fn cargo_installs_from_git_timed() -> Result {
    run("packages/run", &[&program_dir()?, "git"])
}

#[test]
#[ignore = "timed"]
fn cargo_installs_the_client_timed() -> Result {
    run("packages/run", &[&program_dir()?, "client"])
}
