//! Pages keep working in a real browser while releases change. `scripts/frameworks-test` checks the same with real frameworks.

mod balancer;
mod site;
mod skew;

use std::process::ExitCode;

use temps_tests::ground::On::Processes;
use temps_tests::suite;

fn main() -> ExitCode {
    suite::run(&[(Processes, "no_visit_and_no_old_tab_breaks_while_releases_change", skew::releases_change)])
}
