//! Tests that pages keep working in a real browser while releases change. `scripts/frameworks-test` checks
//! the same with real frameworks.

mod balancer;
mod site;
mod skew;

use std::process::ExitCode;

use temps_tests::cluster::backend::BackendFilter::Processes;
use temps_tests::suite;

fn main() -> ExitCode {
    suite::run(
        &[(Processes, "new_visits_and_old_tabs_work_across_releases", skew::survives_release_changes)],
        &[],
    )
}
