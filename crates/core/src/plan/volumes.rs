//! Stops the instances of an environment whose volumes are being replaced.

use super::Plan;
use crate::command::Action;
use crate::model::{ClusterState, Environment, Reason};

pub(super) fn stop_instances(state: &ClusterState, environment: &Environment, plan: &mut Plan) {
    for instance in
        state.instances_in(environment.id).filter(|i| i.is_active() && crate::volumes::has_mounts(state, i))
    {
        let reason = Some(Reason::VolumesReplaced);
        plan.actions.push(match instance.admitted {
            Some(_) => Action::Drain { instance: instance.id, reason },
            None => Action::Stop { instance: instance.id, reason },
        });
    }
}
