//! The two totals of a receipt: requests as visitors made them, and as instances handled them.

use std::cmp::Ordering;

use crate::proto::MetricsReceipt;

/// Returns the sum of the receipt's rows by release and node.
#[must_use]
pub fn handled(receipt: &MetricsReceipt) -> u64 {
    receipt.served.iter().fold(0, |sum, served| sum.saturating_add(served.requests))
}

/// Explains why instances handled another number of requests than visitors made, if they did.
#[must_use]
pub fn difference(receipt: &MetricsReceipt) -> Option<String> {
    let cause = match handled(receipt).cmp(&receipt.requests) {
        Ordering::Equal => return None,
        Ordering::Greater => "a request that is sent to a second instance is handled twice",
        Ordering::Less => "a request that reaches no instance, or that is cut off, is not handled",
    };
    Some(format!(
        "The totals differ because {cause}, or because the nodes began counting at different moments"
    ))
}
