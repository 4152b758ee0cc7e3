//! Commands that record the progress of ACME certificate orders.

use serde::{Deserialize, Serialize};

use crate::model::{Certificate, CertificateId, Millis, Redacted};

/// Progress that the leader has made on a certificate order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AcmeUpdate {
    /// Stores a newly created ACME account.
    Account {
        /// Directory URL of the ACME server.
        directory: String,
        /// The encrypted account credentials.
        account: Redacted,
    },
    /// Publishes an HTTP challenge for the edges to serve.
    Challenge {
        /// The domain being validated.
        name: String,
        /// The token in the challenge's URL path.
        token: String,
        /// The key authorization, served as the response body.
        #[serde(rename = "authorization")]
        key_authorization: String,
    },
    /// Records a failed order: the ACME server was unreachable or could not validate the domain.
    Failed {
        name: String,
        /// User-facing error message.
        #[serde(rename = "why")]
        reason: String,
        /// Time of the next attempt, in Unix milliseconds.
        retry_at: Millis,
        /// The earliest time to which a deployment may move `retry_at` in order to retry sooner. If `None`,
        /// deployments do not change `retry_at`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        earliest_retry_at: Option<Millis>,
    },
    /// Stores a newly issued certificate, replacing any existing certificate for the same domains.
    Issued(Certificate),
    /// Reschedules the renewal of a certificate.
    Renewal {
        certificate: CertificateId,
        /// New renewal time, in Unix milliseconds.
        at: Millis,
    },
}
