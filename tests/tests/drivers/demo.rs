//! Runs the program of `scripts/demo`.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "timed"]
fn fails_no_request_timed() -> Result {
    run(env!("CARGO_BIN_EXE_demo"), &[])
}

#[test]
#[ignore = "needs Docker"]
fn fails_no_request_on_containers_timed() -> Result {
    run(env!("CARGO_BIN_EXE_demo"), &["--docker"])
}
