//! Container-only tests. They cover hung engines, image builds, image replication and cleanup, manual
//! interference and full disks.
//!
//! Nothing runs if `TEMPS_GROUND=process`.

mod addresses;
mod database_backups;
mod databases;
mod detected;
mod disk;
mod images;
mod import;
mod isolation;
mod jobs;
mod links;
mod lost;
mod orphans;
mod partitions;
mod previews;
mod release;
mod sandbox;
mod secrets;
mod stops;
mod tags;
mod upgrade;
mod usage;
mod volume_backups;
mod volume_moves;
mod volumes;
mod workers;

use std::process::ExitCode;

use temps_tests::suite::{self, TestFn};

const CASES: &[(&str, TestFn)] = &[
    ("containers_have_no_host_access", sandbox::has_no_host_access),
    ("refuses_settings_that_grant_host_access", sandbox::refuses_privileged_settings),
    ("failure_reason_names_wrong_port", sandbox::reports_wrong_port),
    ("variables_survive_restarts_and_manual_removal", sandbox::preserves_variables),
    ("failed_build_changes_nothing", images::failed_build_changes_nothing),
    ("builds_directory_without_dockerfile", detected::builds_without_dockerfile),
    ("imported_site_keeps_its_entrypoint_and_password", import::keeps_entrypoint_and_password),
    ("retains_images_for_rollbacks", images::retains_rollback_images),
    ("patches_large_layers_within_an_environment", images::patches_large_layers),
    ("resolves_image_tag_once", tags::resolves_tag_once),
    ("release_command_runs_once", release::runs_once),
    ("failed_release_command_changes_nothing", release::failure_changes_nothing),
    ("jobs_run_on_schedule_and_on_request_and_report_failures", jobs::runs_and_reports),
    ("jobs_run_once_while_leaders_die", jobs::survives_leader_kills),
    ("jobs_never_overlap_across_a_partition", jobs::never_overlaps_across_a_partition),
    ("killed_agent_leaves_no_orphaned_container", orphans::adopts_after_server_kill),
    ("removes_orphans_but_not_unmanaged_containers", orphans::removes_only_orphans),
    ("waits_for_slow_graceful_shutdown", stops::waits_for_slow_shutdown),
    ("reports_out_of_memory_as_failure_reason", stops::reports_out_of_memory),
    ("manual_container_removal_is_not_a_crash", stops::manual_removal_is_not_a_crash),
    ("hung_engine_does_not_fail_deployment", stops::tolerates_hung_engine),
    ("engine_restart_keeps_instances_running", stops::survives_engine_restart),
    ("worker_finishes_its_job_before_replacement_starts", workers::hands_over_between_jobs),
    ("worker_health_follows_its_check", workers::requires_passing_check_command),
    ("partitioned_worker_stops_itself", workers::stops_when_partitioned),
    ("removing_preview_deletes_its_containers_and_volumes", previews::removal_deletes_resources),
    ("link_survives_redeployment_of_its_target", links::survives_target_redeployment),
    ("non_http_process_is_reachable_from_all_nodes", links::reaches_non_http_target),
    ("reports_container_and_machine_resource_usage", usage::reports_memory_usage),
    ("volume_stays_on_its_node", volumes::data_persists),
    ("database_survives_quorum_loss_and_never_starts_on_empty_volumes", volumes::survives_quorum_loss),
    ("volumes_survive_a_drain_and_the_loss_of_their_machine", volume_moves::survive_drain_and_machine_loss),
    ("volumes_of_500_mb_are_drained_without_a_failed_request", volume_moves::large_drain_fails_no_request),
    (
        "volumes_keep_one_writer_when_a_server_dies_at_each_stage_of_a_move",
        volume_moves::survive_server_kills,
    ),
    (
        "volumes_keep_one_writer_when_a_machine_dies_at_each_stage_of_a_move",
        volume_moves::survive_power_losses,
    ),
    ("volumes_survive_the_loss_of_the_whole_cluster", volume_backups::survive_the_cluster),
    (
        "volumes_report_a_flipped_bit_a_full_disk_and_an_unreachable_bucket",
        volume_backups::report_faults_and_lose_nothing,
    ),
    (
        "volumes_move_files_that_were_replaced_between_the_passes",
        volume_moves::copy_files_replaced_between_the_passes,
    ),
    ("postgres_loses_no_confirmed_row_with_its_machine", databases::survive_their_machine),
    ("postgres_replaces_a_standby_whose_wal_is_gone", databases::replace_a_standby_whose_wal_is_gone),
    (
        "postgres_fails_no_request_in_switchovers_updates_reboots_and_drains",
        databases::fail_no_request_in_maintenance,
    ),
    (
        "postgres_moves_grows_and_never_promotes_a_stale_copy_by_itself",
        databases::move_grow_and_wait_for_a_promotion,
    ),
    (
        "postgres_restores_a_dropped_table_after_the_loss_of_the_cluster",
        database_backups::survive_the_cluster,
    ),
    (
        "postgres_restores_imports_and_keeps_previews_and_strangers_out",
        database_backups::restore_import_and_keep_others_out,
    ),
    ("cluster_of_0_15_keeps_its_data_through_the_upgrade", upgrade::keeps_data_of_0_15),
    ("application_reads_secret_from_file", secrets::mounted_as_file),
    (
        "volumes_refuse_unsafe_tasks_and_keep_owners_and_holes",
        volume_moves::refuse_unsafe_tasks_and_keep_attributes,
    ),
    (
        "volumes_keep_a_week_of_backups_and_reach_a_bucket_with_a_private_ca",
        volume_backups::follow_retention_and_destinations,
    ),
    ("instances_run_only_on_nodes_with_required_labels", volumes::honors_required_labels),
    ("isolation_of_volumes_with_similar_names", isolation::volumes::similar_names_do_not_collide),
    ("isolation_of_volumes_from_a_removed_project", isolation::volumes::recreated_project_starts_empty),
    ("isolation_of_volumes_of_an_earlier_release", isolation::volumes::stay_isolated_after_upgrade),
    ("volumes_of_released_versions_are_adopted", isolation::volumes::are_adopted_after_upgrade),
    ("isolation_of_each_resource_from_each_actor", isolation::table::enforces_access_matrix),
    ("isolation_of_build_caches", isolation::builds::caches_are_private),
    ("isolation_of_images", isolation::images::private_to_project),
    ("isolation_of_pulled_tags_from_operator_tags", isolation::images::removes_only_pulled_tags),
    ("reused_address_never_routes_to_wrong_application", addresses::survives_address_reuse),
    ("reboot_never_routes_to_wrong_application", addresses::addresses_shuffled_by_reboot),
    ("caps_log_size_under_flood", disk::caps_log_size),
    ("reports_full_disk_before_deploying", disk::reports_full_disk),
    ("partitioned_leader_commits_nothing", partitions::isolated_leader_commits_nothing),
    ("build_and_rollback_survive_machine_loss", lost::survives_machine_loss),
    ("deployment_survives_builder_loss_while_storing", lost::survives_builder_loss_while_storing),
];

fn main() -> ExitCode {
    suite::run_on_containers(CASES)
}
