//! Deploys real frameworks while Chromium uses them.

use temps_tests::error::Result;

use crate::driver::{check_listed, dictionary_keys, run};

#[test]
#[ignore = "timed"]
fn vite_timed() -> Result {
    run("frameworks/run", &["vite"])
}

#[test]
#[ignore = "timed"]
fn django_timed() -> Result {
    run("frameworks/run", &["django"])
}

#[test]
#[ignore = "timed"]
fn sveltekit_timed() -> Result {
    run("frameworks/run", &["sveltekit"])
}

#[test]
#[ignore = "timed"]
fn next_timed() -> Result {
    run("frameworks/run", &["next"])
}

#[test]
#[ignore = "timed"]
fn chat_timed() -> Result {
    run("frameworks/run", &["chat"])
}

#[test]
fn every_application_has_a_test() -> Result {
    check_listed(include_str!("frameworks.rs"), &dictionary_keys("frameworks/main.py", "APPS")?)
}
