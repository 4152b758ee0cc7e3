//! Deploys real frameworks while Chromium uses them.

use temps_tests::error::Result;

use crate::driver::{check_listed, dictionary_keys, run};

#[test]
#[ignore = "needs Docker and Chromium"]
fn vite() -> Result {
    run("frameworks/run", &["vite"])
}

#[test]
#[ignore = "needs Docker and Chromium"]
fn django() -> Result {
    run("frameworks/run", &["django"])
}

#[test]
#[ignore = "needs Docker and Chromium"]
fn sveltekit() -> Result {
    run("frameworks/run", &["sveltekit"])
}

#[test]
#[ignore = "needs Docker and Chromium"]
fn next() -> Result {
    run("frameworks/run", &["next"])
}

#[test]
#[ignore = "needs Docker and Chromium"]
fn chat() -> Result {
    run("frameworks/run", &["chat"])
}

#[test]
fn every_application_has_a_test() -> Result {
    check_listed(include_str!("frameworks.rs"), &dictionary_keys("frameworks/main.py", "APPS")?)
}
