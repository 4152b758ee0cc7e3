//! Tests the Python program of the database image, alone and in its container.

use temps_tests::error::Result;

use crate::driver::{check_listed, python_test_modules, run};

#[test]
fn contract() -> Result {
    run("databases/check-contract", &[])
}

#[test]
#[ignore = "needs PostgreSQL"]
fn program() -> Result {
    run("databases/run-program", &[])
}

#[test]
#[ignore = "needs Docker"]
fn container_access() -> Result {
    run("databases/run-container", &["test_access"])
}

#[test]
#[ignore = "needs Docker"]
fn container_archive() -> Result {
    run("databases/run-container", &["test_archive"])
}

#[test]
#[ignore = "needs Docker"]
fn container_image() -> Result {
    run("databases/run-container", &["test_image"])
}

#[test]
#[ignore = "needs Docker"]
fn container_import() -> Result {
    run("databases/run-container", &["test_import"])
}

#[test]
#[ignore = "needs Docker"]
fn container_import_access() -> Result {
    run("databases/run-container", &["test_import_access"])
}

#[test]
#[ignore = "needs Docker"]
fn container_import_follow() -> Result {
    run("databases/run-container", &["test_import_follow"])
}

#[test]
#[ignore = "needs Docker"]
fn container_import_limits() -> Result {
    run("databases/run-container", &["test_import_limits"])
}

#[test]
#[ignore = "needs Docker"]
fn container_import_shapes() -> Result {
    run("databases/run-container", &["test_import_shapes"])
}

#[test]
#[ignore = "needs Docker"]
fn container_lock_guard() -> Result {
    run("databases/run-container", &["test_lock_guard"])
}

#[test]
#[ignore = "needs Docker"]
fn container_memory() -> Result {
    run("databases/run-container", &["test_memory"])
}

#[test]
#[ignore = "needs Docker"]
fn container_pool() -> Result {
    run("databases/run-container", &["test_pool"])
}

#[test]
#[ignore = "needs Docker"]
fn container_rehearsal() -> Result {
    run("databases/run-container", &["test_rehearsal"])
}

#[test]
#[ignore = "needs Docker"]
fn container_retention() -> Result {
    run("databases/run-container", &["test_retention"])
}

#[test]
#[ignore = "needs Docker"]
fn container_tuning() -> Result {
    run("databases/run-container", &["test_tuning"])
}

#[test]
fn every_module_has_a_test() -> Result {
    check_listed(include_str!("databases.rs"), &python_test_modules("databases/container")?)
}
