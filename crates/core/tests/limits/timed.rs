//! Runs the same requests with limits on their CPU time.

use crate::cluster::IS_TIMED;

fn run_timed(test: fn()) {
    IS_TIMED.set(true);
    test();
    IS_TIMED.set(false);
}

#[test]
#[ignore = "timed"]
fn limits_are_exact_and_costs_grow_linearly_up_to_them_timed() {
    run_timed(crate::limits_are_exact_and_costs_grow_linearly_up_to_them);
}

#[test]
#[ignore = "timed"]
fn limits_bound_the_cost_of_the_most_instances_timed() {
    run_timed(crate::limits_bound_the_cost_of_the_most_instances);
}

#[test]
#[ignore = "timed"]
fn limits_bound_the_cost_of_scaling_down_timed() {
    run_timed(crate::limits_bound_the_cost_of_scaling_down);
}

#[test]
#[ignore = "timed"]
fn limits_of_an_environment_hold_across_requests_timed() {
    run_timed(crate::limits_of_an_environment_hold_across_requests);
}

#[test]
#[ignore = "timed"]
fn limits_of_a_project_hold_across_environments_timed() {
    run_timed(crate::limits_of_a_project_hold_across_environments);
}

#[test]
#[ignore = "timed"]
fn limits_do_not_apply_to_older_entries_which_replay_quickly_timed() {
    run_timed(crate::limits_do_not_apply_to_older_entries_which_replay_quickly);
}

#[test]
#[ignore = "timed"]
fn limits_bound_the_cost_of_many_full_lists_together_timed() {
    run_timed(crate::limits_bound_the_cost_of_many_full_lists_together);
}

#[test]
#[ignore = "timed"]
fn limits_bound_the_cost_of_every_command_timed() {
    run_timed(crate::limits_bound_the_cost_of_every_command);
}
