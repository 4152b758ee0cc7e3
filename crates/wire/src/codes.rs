//! Error codes and flags that callers branch on, instead of on a message's wording.
//!
//! Nodes up to version 0.16 send no codes or flags. For those nodes only, these functions fall back to
//! matching the [`frozen`] message text.

use temps_core::model::EventType;
use temps_core::text::frozen;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::proto::{Deployment, Event};

/// gRPC metadata key that carries an [`ErrorCode`].
const ERROR_CODE_HEADER: &str = "temps-error";

temps_core::named_enum! {
    /// An error that callers must distinguish from others with the same gRPC status.
    pub enum ErrorCode {
        /// The calling node is no longer a member, and must stop its edge and its instances.
        NodeRemoved = "node_removed",
        /// The database operation is not supported, because the node's version or the database's image is too
        /// old.
        DatabaseOperationUnsupported = "database_operation_unsupported",
    }
}

impl ErrorCode {
    /// Adds this code to an error.
    #[must_use]
    pub fn attach(self, mut status: Status) -> Status {
        status.metadata_mut().insert(ERROR_CODE_HEADER, MetadataValue::from_static(self.as_str()));
        status
    }

    /// Returns whether an error has this code.
    #[must_use]
    pub fn matches(self, status: &Status) -> bool {
        if let Some(code) = status.metadata().get(ERROR_CODE_HEADER) {
            return code.as_bytes() == self.as_str().as_bytes();
        }
        let has = |text: &str| status.message().contains(text);
        match self {
            Self::NodeRemoved => status.code() == Code::PermissionDenied && has(frozen::NODE_REMOVED),
            Self::DatabaseOperationUnsupported => {
                has(frozen::UNKNOWN_DATABASE_OPERATION) || has(frozen::DATABASE_IMAGE_TOO_OLD)
            }
        }
    }
}

impl Deployment {
    /// Returns whether the deployment failed because of its smoke test.
    #[must_use]
    pub fn has_failed_smoke_test(&self) -> bool {
        self.smoke_test_failed.unwrap_or_else(|| self.reason.starts_with(frozen::SMOKE_TEST_FAILED))
    }
}

impl Event {
    /// Returns whether the event reports that a deployment was queued behind another one.
    #[must_use]
    pub fn is_queued(&self) -> bool {
        self.kind() == Some(EventType::Accepted)
            && self.queued.unwrap_or_else(|| self.text.contains(frozen::DEPLOYMENT_QUEUED))
    }

    /// Returns whether an `assets_archived` event reports a problem.
    #[must_use]
    pub fn has_warning(&self) -> bool {
        self.warning.unwrap_or_else(|| self.text.contains(frozen::ASSETS_WARNING))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::ErrorCode::{DatabaseOperationUnsupported, NodeRemoved};
    use crate::proto::{Deployment, Event};

    #[test]
    fn error_code_decides_whatever_the_wording() {
        let response = NodeRemoved.attach(Status::permission_denied("n2 has left")).into_http::<()>();
        assert!(NodeRemoved.matches(&Status::from_header_map(response.headers()).unwrap()));
        let other = DatabaseOperationUnsupported.attach(Status::permission_denied("the feature was removed"));
        assert!(!NodeRemoved.matches(&other));
    }

    #[test]
    fn recognizes_errors_of_old_nodes() {
        let removed = "node n2 was removed from the cluster";
        assert!(NodeRemoved.matches(&Status::permission_denied(removed)));
        assert!(!NodeRemoved.matches(&Status::not_found(removed)));
        assert!(!NodeRemoved.matches(&Status::permission_denied("the key is not registered")));
        for (status, expected) in [
            (Status::invalid_argument("the operation must be connect, import or export"), true),
            (Status::failed_precondition("the image of shop is too old for this"), true),
            (Status::failed_precondition("shop has no primary"), false),
        ] {
            assert_eq!(DatabaseOperationUnsupported.matches(&status), expected, "{status}");
        }
    }

    #[test]
    fn text_decides_only_if_the_field_is_absent() {
        for (field, has_old_text, expected) in
            [(Some(true), false, true), (Some(false), true, false), (None, true, true), (None, false, false)]
        {
            let text = |old: &str| if has_old_text { old } else { "something else" }.to_owned();
            let event =
                |kind: &str, old: &str| Event { kind: kind.to_owned(), text: text(old), ..Event::default() };
            let reason = text("the smoke test of i7 on n2 failed: exit code 1");
            let deployment = Deployment { smoke_test_failed: field, reason, ..Deployment::default() };
            assert_eq!(deployment.has_failed_smoke_test(), expected);
            let accepted = event("accepted", "Release r2 accepted (image app, by ada), waiting for #1");
            assert_eq!(Event { queued: field, ..accepted }.is_queued(), expected);
            let archived = event("assets_archived", "Assets of r2 not archived (warning: too large)");
            assert_eq!(Event { warning: field, ..archived }.has_warning(), expected);
        }
    }
}
