//! Records the failed requests of all clients in this process. Temps must not report more failures than these.
//!
//! Each failure belongs to the cluster whose address it was sent to, so that tests in one process cannot excuse each
//! other's failures. A cluster is identified by the home directory of its CLI.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};

struct Records {
    cluster_by_address: BTreeMap<SocketAddr, PathBuf>,
    failures: Vec<Failure>,
}

struct Failure {
    /// `None` for an address that is not a node's own, such as a virtual IP. It then counts for every cluster.
    cluster: Option<PathBuf>,
    span: Range<SystemTime>,
}

pub(crate) fn register(addresses: impl IntoIterator<Item = SocketAddr>, cluster: &Path) {
    records().cluster_by_address.extend(addresses.into_iter().map(|address| (address, cluster.to_owned())));
}

/// Records a request to `address` that has failed within `span`, or that may fail without the client noticing.
pub(crate) fn record(address: SocketAddr, span: Range<SystemTime>) {
    let mut records = records();
    let cluster = records.cluster_by_address.get(&address).cloned();
    records.failures.push(Failure { cluster, span });
}

pub(crate) fn count_within(cluster: &Path, period: Range<SystemTime>) -> u64 {
    let is_counted = |failure: &&Failure| {
        failure.cluster.as_ref().is_none_or(|owner| owner == cluster)
            && failure.span.start <= period.end
            && period.start <= failure.span.end
    };
    records().failures.iter().filter(is_counted).count() as u64
}

fn records() -> MutexGuard<'static, Records> {
    static RECORDS: Mutex<Records> =
        Mutex::new(Records { cluster_by_address: BTreeMap::new(), failures: Vec::new() });
    RECORDS.lock()
}
