//! Creates and upgrades clusters on simulated servers, whose systems and engines take all the CPU.

use temps_tests::error::Result;
use temps_tests::paths;

use crate::driver::{check_listed, directory_of, program_dir, python_test_modules, read, run};

#[test]
#[ignore = "needs root"]
fn all_problems_are_reported_before_any_change() -> Result {
    run_case("test_create.Create.test_all_problems_are_reported_before_any_change")
}

#[test]
#[ignore = "needs root"]
fn closed_web_ports_are_reported() -> Result {
    run_case("test_create.Create.test_closed_web_ports_are_reported")
}

#[test]
#[ignore = "needs root"]
fn each_step_can_be_interrupted() -> Result {
    run_case("test_create.Create.test_each_step_can_be_interrupted")
}

#[test]
#[ignore = "needs root"]
fn two_commands_lead_to_https() -> Result {
    run_case("test_create.Create.test_two_commands_lead_to_https")
}

#[test]
#[ignore = "needs root"]
fn client_bucket_and_key_suffice_for_a_recovery() -> Result {
    run_case("test_recover.Recover.test_client_bucket_and_key_suffice")
}

#[test]
#[ignore = "needs root"]
fn tutorial_commands_work_as_written() -> Result {
    run_case("test_tutorial.Tutorial.test_commands_work_as_written")
}

/// Uses the debug build, because this case patches the version in the binary. An optimised build also has it
/// in instructions.
#[test]
#[ignore = "needs root"]
fn one_machine_behind_a_jump_host() -> Result {
    run_case_on_debug_build("test_upgrade.Upgrade.test_one_machine_behind_a_jump_host")
}

/// This case needs the debug program for the same reason.
#[test]
#[ignore = "needs root"]
fn two_laptops_share_the_key_and_the_lock() -> Result {
    run_case_on_debug_build("test_upgrade.Upgrade.test_two_laptops_share_the_key_and_the_lock")
}

#[test]
#[ignore = "needs root"]
fn upgrade_turns_the_firewall_on_but_closes_no_port_in_use() -> Result {
    run_case_on_debug_build(
        "test_upgrade.Upgrade.test_upgrade_turns_the_firewall_on_but_closes_no_port_in_use",
    )
}

#[test]
#[ignore = "needs root"]
fn upgrade_of_a_cluster_from_0_15_fails_no_request() -> Result {
    run_case("test_upgrade.Upgrade.test_upgrade_of_a_cluster_from_0_15_fails_no_request")
}

#[test]
#[ignore = "needs root"]
fn upgrade_from_0_17_with_both_databases_fails_no_request() -> Result {
    run_case("test_upgrade.Upgrade.test_upgrade_from_0_17_with_both_databases_fails_no_request")
}

#[test]
#[ignore = "needs root"]
fn a_new_server_offers_only_ssh() -> Result {
    run_case("test_world.RentedServers.test_a_new_server_offers_only_ssh")
}

#[test]
fn every_case_has_a_test() -> Result {
    let mut cases = Vec::new();
    for module in python_test_modules("servers")? {
        let source = read(&format!("servers/{module}.py"))?;
        let mut class = "";
        for (head, _) in source.lines().filter_map(|line| line.split_once('(')) {
            class = head.strip_prefix("class ").unwrap_or(class);
            if let Some((_, name)) = head.split_once(" def test") {
                cases.push(format!("{module}.{class}.test{name}"));
            }
        }
    }
    check_listed(include_str!("servers.rs"), &cases)
}

fn run_case_on_debug_build(name: &str) -> Result {
    run("servers/run", &[&directory_of(&paths::debug_binary()?)?, name])
}

fn run_case(name: &str) -> Result {
    run("servers/run", &[&program_dir()?, name])
}
