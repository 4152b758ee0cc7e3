//! Explains why an instance exists and what has happened to it.

use temps_core::model::InstanceId;
use temps_core::text::explain;
use temps_wire::proto::{ExplainInstanceRequest, InstanceStory, StoryLine};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;
use crate::{views, waits};

pub(crate) async fn explain_instance(
    context: &ApiContext,
    _: Caller,
    request: ExplainInstanceRequest,
) -> ApiResult<InstanceStory> {
    let state = context.read_best_effort().await.state;
    let id = InstanceId(request.instance);
    let Some(instance) = state.instances.get(&id) else {
        let was_pruned = id.0 > 0 && id.0 <= state.last_ids.instance;
        return Err(Status::not_found(match was_pruned {
            true => format!("{id} exited long ago and is no longer recorded"),
            false => format!("there is no instance {id}"),
        }));
    };
    let to_proto = |line: explain::TimelineLine| StoryLine {
        wall_ms: line.wall_time,
        kind: line.kind.to_owned(),
        text: line.text,
    };
    let environment = state.environments.get(&instance.environment);
    Ok(InstanceStory {
        waiting: environment
            .map(|e| waits::of_environment(&state, e, context.ledger.now()))
            .unwrap_or_default(),
        instance: Some(views::instance_to_proto(&state, instance)),
        lines: explain::timeline(&state, instance).into_iter().map(to_proto).collect(),
    })
}
