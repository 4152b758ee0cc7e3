//! Volumes, the tasks that back up, restore or move them, and the data that containers write outside volumes.

pub(super) mod container_data;
pub(super) mod key;
pub(super) mod task;
pub(super) mod volume;
