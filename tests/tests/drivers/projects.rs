//! Deploys the projects in `tests/projects`.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "needs Docker"]
fn deploy_and_roll_back_under_load() -> Result {
    run("projects/run", &[])
}
