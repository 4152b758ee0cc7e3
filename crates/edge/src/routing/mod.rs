//! Request routing: the compiled routing table, and the selection of a release, node and instance.

pub(crate) mod access;
pub(crate) mod affinity;
pub(crate) mod compile;
pub(crate) mod hosts;
pub(crate) mod lookup;
pub(crate) mod outlier;
pub(crate) mod pick;
pub(crate) mod reach;
pub(crate) mod stall;
pub(crate) mod sticky;
pub(crate) mod table;
pub(crate) mod wait;
