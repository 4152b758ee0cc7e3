//! Runs other versions of Docker, and Podman.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "needs Docker"]
fn newer_docker_and_podman() -> Result {
    run("engines/run", &[])
}

#[test]
#[ignore = "needs Docker"]
fn container_cases_pass_on_the_newest_docker() -> Result {
    run("engines/run", &["--newest"])
}
