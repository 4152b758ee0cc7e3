//! Puts the deployments of several services into their [order](crate::rollout::order), and stops the rest when one
//! of them fails.

use crate::apply::{ApplyContext, invalid};
use crate::command::{Outcome, Rejection, Resource};
use crate::model::{Cause, Deployment, DeploymentGroup, DeploymentId, DeploymentOrder, Phase, Turn};
use crate::rollout::order;

impl ApplyContext<'_> {
    /// Returns the unfinished deployments that a request must follow.
    pub(in crate::apply) fn earlier_members(
        &self,
        (project, environment): (&str, &str),
        turn: &Turn,
    ) -> Result<Vec<DeploymentId>, Rejection> {
        let environment = self.state.environment(project, environment).map(|e| e.id);
        let mut members = Vec::new();
        for earlier in turn.after.iter().filter_map(|id| self.state.deployments.get(id)) {
            let id = earlier.id;
            if Some(earlier.environment) == environment {
                return Err(invalid(format!("{project} is named twice: deployment {id} is its own")));
            }
            let is_foreign = earlier.awaits_requests() && earlier.requested_by != self.actor;
            if order::has_failed(earlier) || is_foreign {
                return Err(Rejection::Conflict {
                    reason: format!(
                        "{project} cannot follow deployment {id}, which has failed or has given way to another one; repeat the command"
                    ),
                });
            }
            if !earlier.phase.is_terminal() && !members.contains(&id) {
                members.push(id);
            }
        }
        Ok(members)
    }

    /// Appends the deployment of `outcome` to the order, if it is new.
    pub(in crate::apply) fn join_order(
        &mut self,
        turn: &Turn,
        mut members: Vec<DeploymentId>,
        outcome: &Outcome,
    ) {
        let new = if let Outcome::Done(Resource::Deployment(id)) = outcome { Some(*id) } else { None };
        members.extend(new);
        let order = DeploymentOrder { members, is_complete: !turn.has_more, until_live: turn.until_live };
        for id in &order.members {
            if let Some(member) =
                self.state.deployments.get_mut(id).filter(|d| Some(d.id) == new || d.awaits_requests())
            {
                member.order = Some(Box::new(order.clone()));
            }
        }
        // The last request lets the others begin, even if its own service is unchanged.
        self.state.revision += 1;
        self.stop_orders();
    }

    /// Cancels the deployments that wait for one that has failed. They have not changed anything yet.
    pub(super) fn stop_orders(&mut self) {
        loop {
            let find_reason = |d: &Deployment| Some((d.id, order::failed_member(self.state, d)?));
            let Some((id, failed)) =
                self.state.deployments.in_group(DeploymentGroup::Open).find_map(find_reason)
            else {
                return;
            };
            if let Some(deployment) = self.state.deployments.get_mut(&id) {
                deployment.cause = Some(Box::new(Cause::OtherService { deployment: failed }));
            }
            self.end_deployment(id, Phase::Cancelled);
        }
    }
}
