//! Machines that are emptied, machines that leave for good, what their edges count, names with their certificates, who
//! may do what, and what all of it looks like in a browser.
//!
//! `Both`: what the case asserts depends on how instances are run, so it runs on processes and on containers.
//! Where there is a server of ACME or of mail, a receiver of notices or a browser, it is on the loopback interface, and
//! so are the nodes.

mod access;
mod commands;
mod dashboard;
mod domains;
mod drain;
mod edges;
mod ended;
mod history;
mod isolation;
mod notifications;
mod previews;
mod push;
mod remove;
mod trust;

use std::process::ExitCode;

use temps_tests::ground::On::{Both, Processes};
use temps_tests::suite;

fn main() -> ExitCode {
    suite::run(&[
        (Both, "draining_every_node_fails_no_request", drain::under_load),
        (Processes, "a_rollout_and_a_drain_go_together", drain::during_a_rollout),
        (Processes, "an_exclusive_process_moves_and_never_runs_twice", drain::exclusive),
        (Processes, "what_cannot_be_drained_or_removed_says_why", remove::refused),
        (Both, "a_removed_node_stays_away", remove::stale),
        (Processes, "an_edge_is_renewed_with_its_server_and_fails_no_request", edges::renewed),
        (
            Processes,
            "a_socket_of_the_service_manager_refuses_nobody_while_its_edge_is_dead",
            edges::activated,
        ),
        (Processes, "what_clients_got_is_told_exactly_by_every_node", history::exact),
        (Processes, "a_release_is_seen_to_drain_second_by_second", history::drained),
        (Processes, "certificates_are_ordered_and_renewed_whoever_leads", domains::ordered),
        (Processes, "a_name_is_shown_by_tls_where_http_does_not_arrive", domains::by_tls),
        (Processes, "names_are_shown_by_dns_and_wildcards_are_ordered", domains::by_dns),
        (Processes, "a_given_certificate_is_shown_by_every_node", domains::given),
        (Processes, "maintenance_answers_in_place_of_an_application", domains::maintenance),
        (Both, "commands_run_with_what_an_application_has_from_any_node", commands::run),
        (Both, "an_application_is_restarted_stopped_started_and_removed", ended::ended),
        (Processes, "a_name_is_verified_and_belongs_to_one_environment", domains::verified),
        (Processes, "the_first_admins_code_is_shown_once_and_the_last_admin_stays", access::people),
        (Processes, "a_token_of_one_project_sees_and_touches_no_other", access::one_project),
        (Processes, "each_change_has_one_audit_entry_in_one_chain", access::audit),
        (Processes, "a_person_runs_the_cluster_in_a_browser_and_its_node_is_lost", dashboard::watched),
        (
            Processes,
            "a_page_in_a_browser_says_when_nothing_can_be_changed_and_who_is_signed_out",
            dashboard::alone,
        ),
        (Processes, "what_strangers_wrote_stays_text_in_a_browser", dashboard::hostile),
        (Processes, "notices_arrive_whoever_leads_and_a_dead_receiver_delays_nobody", notifications::told),
        (Processes, "notices_arrive_by_mail", notifications::mailed),
        (Processes, "the_leaders_node_is_removed", remove::leading),
        (Processes, "a_push_with_git_deploys_or_is_refused_whoever_leads", push::pushed),
        (Processes, "fifty_pushes_are_deployed_once_each_while_leaders_die", push::many),
        (Processes, "a_push_has_submodules_and_large_files", push::whole),
        (Processes, "a_preview_is_locked_sleeps_wakes_and_leaves_nothing", previews::lived),
        (Processes, "a_followed_repository_is_deployed_and_told_so", previews::followed),
        (Processes, "isolation_of_the_nodes_files_from_a_push", isolation::pushes::outside),
        (
            Processes,
            "isolation_of_pushes_from_names_of_earlier_branches_and_a_damaged_cache",
            isolation::pushes::cache,
        ),
        (Processes, "isolation_of_the_disk_from_a_large_or_interrupted_push", isolation::pushes::limits),
        (Processes, "isolation_of_a_push_from_the_deployment_of_another", isolation::pushes::concurrent),
        (
            Processes,
            "isolation_of_production_from_branches_of_a_connected_repository",
            isolation::branches::policy,
        ),
        (Processes, "isolation_of_pull_requests_that_come_from_no_branch", isolation::branches::agit),
        (Processes, "isolation_of_a_prepared_environment_from_a_branch", isolation::branches::prepared),
        (Processes, "isolation_of_a_domain_from_another_project", isolation::projects::domain),
        (Processes, "isolation_of_previews_from_a_retired_secret", isolation::projects::retired),
        (Processes, "isolation_of_a_new_project_from_a_removed_one", isolation::projects::removed),
        (Processes, "the_certificate_authority_is_replaced_and_fails_no_request", trust::rotated),
        (Processes, "an_application_cannot_read_the_keys_of_its_node", trust::kept_out),
    ])
}
