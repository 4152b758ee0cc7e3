//! Opens the recorded data of each release.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "needs root"]
fn data_of_each_release_opens() -> Result {
    run("released/run", &[&program_dir()?])
}
