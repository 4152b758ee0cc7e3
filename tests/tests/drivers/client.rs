//! Tests the program that has only the client.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "needs npm"]
fn installs_with_the_script_and_npm() -> Result {
    run("client/run", &["--debug", &program_dir()?])
}

#[test]
#[ignore = "needs the example program `client`"]
fn works_without_a_cluster() -> Result {
    run("client/smoke", &["--debug"])
}

#[test]
#[ignore = "slow"]
fn compiles_for_macos_and_windows() -> Result {
    run("../scripts/cross", &["--check"])
}
