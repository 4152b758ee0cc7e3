//! Moves, failovers, backups and restores of volumes and managed databases.

mod backup_move;
mod backup_storage;
mod container_data;
mod database_access;
mod database_backups;
mod database_image;
mod database_import;
mod database_limits;
mod database_removal;
mod database_update;
mod databases;
mod migration_tools;
mod needs;
mod recovery;
mod release_commands;
mod services_guide;
mod silent_servers;
mod timelines;
mod upgrade;
mod valkey;
mod volume_backups;
mod volume_keys;
mod volume_moves;
mod volume_stages;
