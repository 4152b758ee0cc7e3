//! Error codes that callers branch on, instead of on a message's wording.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// gRPC metadata key that carries an [`ErrorCode`].
const ERROR_CODE_HEADER: &str = "temps-error";

temps_core::named_enum! {
    /// An error that callers must distinguish from others with the same gRPC status.
    pub enum ErrorCode {
        /// The calling node is no longer a member, and must stop its edge and its instances.
        NodeRemoved = "node_removed",
        /// The database's image is too old for the operation.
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
        status.metadata().get(ERROR_CODE_HEADER).is_some_and(|code| code == self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::ErrorCode::{DatabaseOperationUnsupported, NodeRemoved};

    #[test]
    fn error_code_decides_whatever_the_wording() {
        let response = NodeRemoved.attach(Status::permission_denied("n2 has left")).into_http::<()>();
        assert!(NodeRemoved.matches(&Status::from_header_map(response.headers()).unwrap()));
        let other = DatabaseOperationUnsupported.attach(Status::permission_denied("the feature was removed"));
        assert!(!NodeRemoved.matches(&other));
    }
}
