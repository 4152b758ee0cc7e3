//! Runs other versions of Docker, and Podman.

use temps_tests::error::Result;

use crate::driver::run;

#[test]
#[ignore = "timed"]
fn newer_docker_and_podman_timed() -> Result {
    run("engines/run", &[])
}

#[test]
#[ignore = "timed"]
fn container_cases_pass_on_the_newest_docker_timed() -> Result {
    run("engines/run", &["--newest"])
}
