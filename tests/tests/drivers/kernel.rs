//! Runs a server on Debian's own kernel, in an emulator.

use temps_tests::error::Result;

use crate::driver::{program_dir, run};

/// A debug program is too slow in the emulator, so without `TEMPS_BIN` the driver builds an optimised one.
#[test]
#[ignore = "needs root"]
fn one_server_with_cgroup_v2_and_apparmor() -> Result {
    match std::env::var_os("TEMPS_BIN") {
        Some(_) => run("kernel/run", &[&program_dir()?]),
        None => run("kernel/run", &[]),
    }
}
