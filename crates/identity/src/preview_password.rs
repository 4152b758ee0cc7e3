//! Passwords for preview environments. Each node derives them locally, so they never appear in the replicated
//! log.

use aws_lc_rs::digest::{SHA256, digest};
use temps_core::model::Project;

use crate::seal::Seal;

/// User name for basic authentication.
pub const PREVIEW_USER: &str = "preview";

/// Returns the password for all previews of a project. It stays the same until an admin renews it.
#[must_use]
pub fn password(seal: &Seal, project: &Project) -> String {
    let secret_bytes = seal.derive(&format!("previews of {} {}", project.id, project.preview_password_epoch));
    hex::encode(&secret_bytes[..10])
}

/// Returns the hex SHA-256 of the credentials that browsers send: `preview:PASSWORD`.
#[must_use]
pub fn credentials_hash(seal: &Seal, project: &Project) -> String {
    let credentials = format!("{PREVIEW_USER}:{}", password(seal, project));
    hex::encode(digest(&SHA256, credentials.as_bytes()))
}

#[cfg(test)]
mod tests {
    use temps_core::model::{NodeId, Project, ProjectId};

    use super::{credentials_hash, password};
    use crate::NodeIdentity;
    use crate::seal::Seal;

    #[test]
    fn password_differs_by_project_and_changes_on_renewal() {
        let seal = Seal::from_identity(&NodeIdentity::bootstrap("test", NodeId(1)).unwrap());
        let project = |id, generation| Project {
            id: ProjectId(id),
            name: String::new(),
            created_at: 0,
            preview_password_epoch: generation,
            pushed_refs: Default::default(),
            legacy_defaults: None,
            created_in_format: None,
        };
        let initial_password = password(&seal, &project(1, 0));
        assert_eq!((initial_password.len(), credentials_hash(&seal, &project(1, 0)).len()), (20, 64));
        assert_eq!(initial_password, password(&seal, &project(1, 0)));
        assert!(
            initial_password != password(&seal, &project(1, 1))
                && initial_password != password(&seal, &project(2, 0))
        );
    }
}
