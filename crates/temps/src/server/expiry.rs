//! Warns before the node's certificate or the cluster's CA expires. A running server renews neither.

use std::sync::Arc;
use std::time::Duration;

use temps_core::model::{Authorities, DAY, Millis};
use temps_identity::{NodeIdentity, certificate};
use temps_ledger::{Ledger, TaskResults, wall_clock};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const NOTICE_DAYS: u64 = 30;

/// Never returns.
pub(super) async fn announce(ledger: Arc<dyn Ledger>, identity: Arc<NodeIdentity>) {
    loop {
        // Catch up with the log first, because a node that has just joined may not know yet that the CA was
        // replaced.
        if ledger.barrier().await.is_ok() {
            check(ledger.tasks(), &identity, &ledger.state().authorities, wall_clock());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn check(results: &TaskResults, identity: &NodeIdentity, authorities: &Authorities, now: Millis) {
    // Check only the current CA, because clients reject it once it has expired. The cluster's original CA
    // needs no check after a rotation: nodes use it as a trust anchor and ignore its expiry date.
    let ca_pem = authorities.current.as_ref().map_or(&identity.ca_pem, |ca| &ca.certificate);
    for (subject, pem, remedy) in [
        ("the node's certificate", &identity.cert_pem, "restart the server to renew it"),
        ("the cluster's CA", ca_pem, "replace it with `temps cluster rotate-ca`"),
    ] {
        let task = format!("the check of {subject}");
        match certificate::expiry(pem).map(|at| at.saturating_sub(now).div_ceil(DAY)) {
            Ok(0) => results.record_final(&task, Err(format!("it has expired; {remedy}"))),
            Ok(days @ 1..=NOTICE_DAYS) => {
                results.record_warning(&task, Some(&format!("{subject} expires within {days}d; {remedy}")));
            }
            result => results.record_final(&task, result.map(drop)),
        }
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{Authorities, NodeId};
    use temps_identity::NodeIdentity;
    use temps_ledger::{TaskResults, wall_clock};

    use super::{DAY, check};

    #[test]
    fn announces_expiry_a_month_before() {
        let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
        let reasons_after = |days: u64| {
            let results = TaskResults::new();
            check(&results, &identity, &Authorities::default(), wall_clock() + days * DAY);
            results
                .failures()
                .into_values()
                .map(|failure| (failure.is_warning, failure.reason))
                .collect::<Vec<_>>()
        };
        assert!(reasons_after(10 * 365 - 31).is_empty());
        let warning = "the node's certificate expires within 30d; restart the server to renew it";
        assert_eq!(reasons_after(10 * 365 - 30), [(true, warning.to_owned())]);
        let warning = "the cluster's CA expires within 14d; replace it with `temps cluster rotate-ca`";
        let error = "it has expired; restart the server to renew it";
        assert_eq!(reasons_after(30 * 365 - 14), [(true, warning.to_owned()), (false, error.to_owned())]);
    }
}
