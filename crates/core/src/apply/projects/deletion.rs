//! Deletes a project whose environments are gone, so that a later project of that name inherits no access.

use crate::apply::ApplyContext;
use crate::model::{Grant, ProjectId};

impl ApplyContext<'_> {
    pub(super) fn delete_project(&mut self, id: ProjectId) {
        let Some(project) = self.state.projects.remove(&id) else { return };
        if self.format.revokes_removed_projects() {
            self.revoke_roles(&project.name);
            self.unsubscribe_channels(&project.name);
        }
    }

    /// A token or a user without another project remains, and has no role.
    fn revoke_roles(&mut self, project: &str) {
        let state = &mut *self.state;
        let of_tokens = state.tokens.values_mut().map(|token| &mut token.grant);
        for grant in of_tokens.chain(state.people.by_id.values_mut().map(|user| &mut user.grant)) {
            if let Grant::Projects(projects) = grant {
                projects.remove(project);
            }
        }
    }

    /// A channel without another project is removed, because an empty list would subscribe it to all projects.
    fn unsubscribe_channels(&mut self, project: &str) {
        let mut unused_names = Vec::new();
        for channel in self.state.notifications.channels.values_mut() {
            if channel.projects.remove(project) && channel.projects.is_empty() {
                unused_names.push(channel.name.clone());
            }
        }
        for name in unused_names {
            // Cannot fail: the name comes from the list of channels.
            let _ = self.remove_channel(&name);
        }
    }
}
