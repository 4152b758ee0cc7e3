//! Runs the README's commands in a new clone, which builds everything again.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "slow"]
fn readme_commands_install_a_program_that_deploys() -> Result {
    run("packages/readme", &["--demo", env!("CARGO_BIN_EXE_demo"), "install"])
}

#[test]
#[ignore = "slow"]
fn readme_commands_run_the_demo_and_the_tests() -> Result {
    run("packages/readme", &["try", "test"])
}
