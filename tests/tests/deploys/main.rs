//! Deployments on three nodes, good ones and bad ones, under load.
//!
//! `Both`: what the case asserts depends on how instances are run, so it runs on processes and on containers.

mod assets;
mod crash;
mod drain;
mod fidelity;
mod health;
mod judged;
mod order;
mod passwords;
mod reasons;
mod rollback;
mod rollout;
mod schemas;
mod settings;
mod sockets;
mod strategies;
mod words;

use std::process::ExitCode;

use temps_tests::ground::On::{Both, Containers, Processes};
use temps_tests::suite;

fn main() -> ExitCode {
    suite::run(&[
        (Both, "there_and_back_under_load_drops_nothing", rollout::there_and_back),
        (Processes, "an_application_of_http2_is_rolled_out_under_load", rollout::http2),
        (Both, "no_request_reaches_an_application_after_its_stop_signal", rollout::no_late_request),
        (Both, "a_stubborn_application_is_killed_after_its_grace", drain::stubborn),
        (Processes, "a_request_longer_than_the_drain_timeout_is_cut_and_counted", drain::cut),
        (Processes, "websockets_are_closed_in_turn_within_one_drain_timeout", sockets::closed_in_turn),
        (Processes, "only_the_expected_status_is_healthy", health::only_the_expected_status),
        (Processes, "a_slow_start_is_judged_by_the_right_clock", health::slow_starts),
        (Both, "an_exit_during_the_start_period_fails_at_once", health::exit_during_start),
        (Processes, "a_health_check_looks_like_a_request", health::host),
        (Processes, "a_crash_loop_after_healthy_is_rolled_back_once", crash::crash_loop),
        (Both, "a_crashed_instance_is_replaced", crash::replaced),
        (Processes, "a_failed_release_leaves_the_old_instances_alone", rollback::untouched),
        (Processes, "a_release_that_fails_on_one_node_restores_only_what_was_replaced", rollback::partly),
        (Processes, "a_healthy_release_that_fails_or_delays_requests_is_taken_back", judged::taken_back),
        (Processes, "little_traffic_and_leaving_clients_decide_nothing", judged::undecided),
        (Processes, "an_instance_that_hangs_takes_its_release_back", judged::hangs),
        (Processes, "what_is_kept_warm_is_back_at_once", judged::warm),
        (Both, "a_rollback_by_hand_takes_seconds", rollback::by_hand),
        (Processes, "blue_green_moves_all_requests_at_once", strategies::blue_green),
        (Processes, "a_canary_gets_its_share_and_keeps_its_clients", strategies::canary),
        (Processes, "recreate_never_runs_two_releases_at_once", strategies::recreate),
        (Processes, "a_paused_deployment_waits_after_its_step", strategies::paused),
        (Both, "the_same_bundle_again_changes_nothing", order::no_change),
        (Processes, "what_is_only_watched_holds_up_nothing", order::takeover),
        (Processes, "a_cancelled_deployment_leaves_one_version", order::cancel),
        (Processes, "a_deployment_outlives_its_command", order::orphaned),
        (Processes, "settings_of_the_cluster_win_when_it_is_deployed_again", settings::kept),
        (Processes, "a_schema_keeps_releases_apart", schemas::kept_apart),
        (Processes, "every_node_tells_why_an_instance_is_there_or_gone", reasons::why),
        (Both, "the_last_words_of_an_instance_outlive_it", words::last),
        (Processes, "why_nobody_answers_is_told", words::why_nobody_answers),
        (Processes, "variables_arrive_byte_for_byte", fidelity::variables),
        (Containers, "forwarding_headers_are_ours_through_every_node", fidelity::forwarded),
        (Processes, "host_names_are_compared_normalised", fidelity::hosts),
        // These leave many projects behind, which no other case has to share the machine with.
        (Both, "hashed_assets_outlive_their_release_until_they_are_purged", assets::archived),
        (Containers, "files_in_a_volume_are_not_archived", assets::not_from_volumes),
        (Processes, "a_release_that_loses_its_pages_is_rolled_back", assets::lost_pages),
        (Processes, "a_release_never_serves_without_its_own_password", passwords::per_release),
        (Processes, "errors_as_rare_as_before_are_no_reason", judged::noise),
        (Both, "the_later_of_two_deployments_wins", order::later_wins),
    ])
}
