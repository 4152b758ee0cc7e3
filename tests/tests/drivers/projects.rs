//! Deploys the projects in `tests/projects`.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "timed"]
fn deploy_and_roll_back_under_load_timed() -> Result {
    run("projects/run", &[])
}
