//! Container-only tests. They cover hung engines, image builds, image replication and cleanup, manual
//! interference and full disks.

mod addresses;
mod build_queue;
mod builds;
mod detected;
mod disk;
mod doctor;
mod failed_releases;
mod firewall;
mod image_store;
mod images;
mod import;
mod isolation;
mod jobs;
mod links;
mod logs;
mod lost;
mod mistakes;
mod orphans;
mod partitions;
mod power_loss;
mod previews;
mod rebuild;
mod release;
mod rented;
mod sandbox;
mod secrets;
mod stops;
mod tags;
mod usage;
mod volumes;
mod workers;
