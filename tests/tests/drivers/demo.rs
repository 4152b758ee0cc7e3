//! Runs the program of `scripts/demo`.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "slow"]
fn fails_no_request() -> Result {
    run(env!("CARGO_BIN_EXE_demo"), &[])
}

#[test]
#[ignore = "needs Docker"]
fn fails_no_request_on_containers() -> Result {
    run(env!("CARGO_BIN_EXE_demo"), &["--docker"])
}
