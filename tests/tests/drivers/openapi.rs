//! Sends generated requests to the HTTP API.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "slow"]
fn responses_match_the_description() -> Result {
    run("openapi/run", &[&program_dir()?])
}
