//! Deployments and traffic while parts of the cluster are dead, frozen or alone.
//!
//! `Both`: what the case asserts depends on how instances are run, so it runs on processes and on containers.

mod anew;
mod clocks;
mod full;
mod histories;
mod leader;
mod lost;
mod machines;
mod printed;
mod quorum;
mod upgrade;
mod writes;

use std::process::ExitCode;

use temps_tests::ground::On::{Both, Processes};
use temps_tests::suite;

fn main() -> ExitCode {
    suite::run(&[
        (Both, "a_rollout_survives_its_leader_at_every_phase", leader::killed_at_every_phase),
        (Processes, "a_rollback_survives_its_leader", leader::killed_during_a_rollback),
        (Processes, "a_deadline_is_kept_by_the_next_leader", leader::late),
        (Both, "values_of_variables_are_printed_nowhere", printed::nowhere),
        (Processes, "a_frozen_leader_moves_nothing", leader::frozen),
        (Processes, "a_rollout_goes_on_without_a_lost_node", lost::for_longer_than_its_lease),
        (Processes, "failover_takes_seconds", writes::failover),
        // Only machines have links that can be cut.
        (Both, "one_order_of_the_writes_explains_every_answer", histories::checked),
        (Processes, "no_quorum_is_no_outage", quorum::alone),
        (Processes, "programs_are_replaced_one_by_one_and_no_request_fails", upgrade::one_by_one),
        (Processes, "one_machine_goes_on_without_the_others", anew::alone),
        (Processes, "a_cluster_is_restored_from_a_backup", anew::restored),
        (Processes, "wrong_clocks_move_no_deadline", clocks::wrong),
        (Processes, "a_full_disk_stops_nobody", full::disk),
        (Processes, "a_killed_edge_is_back_with_its_routes", quorum::edge),
        (Both, "a_restarted_cluster_has_forgotten_nothing", quorum::all_down),
        (Processes, "visitors_are_served_while_the_leaders_machine_has_no_power", machines::power_loss),
        (Processes, "public_addresses_follow_the_nodes_that_serve", machines::addresses),
        (Processes, "a_blocked_port_is_named_at_the_join_and_by_the_doctor", machines::blocked_port),
    ])
}
