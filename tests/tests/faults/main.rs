//! Deployments and traffic while parts of the cluster are dead, frozen or partitioned.

mod clocks;
mod disk_full;
mod format_switch;
mod leader;
mod leaks;
mod linearizability;
mod lost;
mod machines;
mod mixed_raft;
mod old_clusters;
mod own_faults;
mod quorum;
mod recover_command;
mod recovery;
mod upgrade;
mod versions;
mod virtual_ip;
mod writes;
mod years;
