//! Moves, failovers, backups and restores of volumes and managed databases.
//!
//! Nothing runs if `TEMPS_GROUND=process`.

mod container_data;
mod database_access;
mod database_backups;
mod database_import;
mod database_limits;
mod database_update;
mod databases;
mod migration_tools;
mod needs;
mod power_losses;
mod recovery;
mod release_commands;
mod upgrade;
mod valkey;
mod volume_backups;
mod volume_keys;
mod volume_moves;
mod whole_application;

use std::process::ExitCode;

use temps_tests::suite::{self, Standalone};

const STANDALONE: &[(&str, Standalone)] = &[
    ("unsaved_image_volume_is_named_kept_and_adopted", container_data::image_volume_is_adopted),
    ("unsaved_database_and_uploads_are_reported_kept_and_adopted", container_data::layer_data_is_adopted),
    (
        "unsaved_data_of_0_15_of_commands_and_of_removed_projects_is_kept",
        container_data::data_of_0_15_is_kept,
    ),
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
    ("volume_keys_stay_out_of_restics_container", volume_keys::stay_out_of_the_container),
    ("volume_keys_of_0_15_are_rotated_and_recovered", volume_keys::are_rotated_and_recovered),
    ("volume_keys_work_between_mixed_versions", volume_keys::work_between_mixed_versions),
    ("power_losses_need_no_command_and_lose_no_row", power_losses::need_no_command_and_lose_no_row),
    ("whole_application_loses_no_order", whole_application::loses_no_order),
    ("postgres_restores_deleted_rows", database_backups::restore_to_a_point_in_time),
    ("postgres_rotates_its_passwords_without_a_failed_request", database_access::rotation_fails_no_request),
    ("postgres_survives_greedy_clients_and_follows_its_settings", database_limits::hold_and_are_reported),
    ("postgres_of_0_15_gets_the_new_image_through_an_update", database_update::brings_the_new_image),
    ("postgres_follows_a_live_database_and_cuts_over", database_import::follow_and_cut_over),
    ("postgres_loses_no_confirmed_row_with_its_machine", databases::survive_their_machine),
    ("postgres_releases_the_locks_of_a_lost_machine", databases::release_the_locks_of_a_lost_machine),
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
    ("init_meets_the_needs_of_an_application", needs::init_meets_them),
    ("deploy_waits_for_a_new_database", needs::deploy_waits_for_a_new_database),
    ("valkey_imports_restores_rotates_and_refuses_what_it_lacks", valkey::single_copy),
    ("valkey_runs_celery_and_bullmq_through_reboots_and_a_lost_machine", valkey::runs_queues),
    ("valkey_moves_grows_and_is_never_led_by_an_empty_copy", valkey::keeps_its_data),
    ("valkey_keeps_its_primary_when_two_copies_are_cut_off", valkey::survives_partitions),
    ("one_command_recovers_valkey", recovery::brings_valkey_back),
    ("migrations_of_django_fail_no_request", |_| migration_tools::try_direct_and_pooled("django")),
    ("migrations_of_alembic_fail_no_request", |_| migration_tools::try_direct_and_pooled("alembic")),
    ("migrations_of_drizzle_fail_no_request", |_| migration_tools::try_direct_and_pooled("drizzle")),
    ("migrations_of_activerecord_fail_no_request", |_| {
        migration_tools::try_direct_and_pooled("activerecord")
    }),
    ("migrations_expand_and_contract_only_in_order", |_| migration_tools::try_direct_and_pooled("article")),
    ("one_command_recovers_databases_volumes_and_applications", recovery::brings_everything_back),
    ("release_commands_are_guarded_and_rehearsed_in_isolation", release_commands::are_guarded_and_isolated),
    ("one_command_recovers_the_data_of_0_15", recovery::reads_the_bucket_of_0_15),
    ("cluster_of_0_15_keeps_its_data_through_the_upgrade", upgrade::keeps_data_of_0_15),
    (
        "volumes_refuse_unsafe_tasks_and_keep_owners_and_holes",
        volume_moves::refuse_unsafe_tasks_and_keep_attributes,
    ),
    (
        "volumes_keep_a_week_of_backups_and_reach_a_bucket_with_a_private_ca",
        volume_backups::follow_retention_and_destinations,
    ),
];

fn main() -> ExitCode {
    suite::run_on_containers(&[], STANDALONE)
}
