//! Masks a database's secrets in the reports of its containers, before they enter the replicated log.

use temps_core::command::StoreWrite;
use temps_core::model::Redacted;

/// As in logs, a shorter secret is not masked, because it occurs in ordinary text.
const MIN_SECRET_BYTES: usize = 6;

/// Masks the texts that can quote the output of a program.
pub(crate) fn mask_report(write: &mut StoreWrite, secrets: &[Redacted]) {
    let mask = |text: &mut String| {
        for secret in secrets.iter().filter(|secret| secret.0.len() >= MIN_SECRET_BYTES) {
            *text = text.replace(&secret.0, "***");
        }
    };
    if let StoreWrite::Report(report) = write {
        report.failure.iter_mut().for_each(mask);
    } else if let StoreWrite::Backups(status) = write {
        status.test_failure.iter_mut().for_each(mask);
    } else if let StoreWrite::Migration(report) = write {
        report.details.iter_mut().chain([&mut report.summary]).for_each(mask);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Redacted, StoreWrite, mask_report};

    fn reports(text: &str) -> [StoreWrite; 3] {
        let verdict = json!({ "id": 1, "outcome": "refused", "summary": text, "details": [text] });
        [
            StoreWrite::Report(from_value(json!({ "failure": text })).unwrap()),
            StoreWrite::Backups(from_value(json!({ "test_failure": text })).unwrap()),
            StoreWrite::Migration(from_value(verdict).unwrap()),
        ]
    }

    #[test]
    fn masks_failures_and_verdicts() {
        let secrets = ["bucket-key", "is"].map(|secret| Redacted(secret.to_owned()));
        let mut masked = reports("bucket-key is wrong");
        masked.iter_mut().for_each(|write| mask_report(write, &secrets));
        assert_eq!(masked, reports("*** is wrong"));
    }
}
