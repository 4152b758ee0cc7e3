//! Checks the JSON Schema of `temps.toml`.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

#[test]
#[ignore = "needs jsonschema"]
fn accepts_every_example() -> Result {
    run("schema/run", &[&program_dir()?])
}
