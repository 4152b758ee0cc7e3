//! Queries about the state of a deployment's smoke test. See docs/design/rollout.md.

use crate::model::{
    Cause, ClusterState, Deployment, Instance, Phase, SmokeTest, SmokeTestResult, SmokeTestRun,
};

/// Returns the HTTP process and its smoke test, if the deployment has not passed the test yet.
pub(crate) fn pending<'a>(
    state: &'a ClusterState,
    deployment: &Deployment,
) -> Option<(&'a str, &'a SmokeTest)> {
    let spec = &state.releases.get(&deployment.to)?.spec;
    let test = spec.smoke_test.as_deref()?;
    let (process, _) = spec.processes.iter().find(|(_, process)| process.http)?;
    let has_instances = deployment.progress.get(process)?.steps.last()?.ready > 0;
    let has_passed =
        deployment.smoke_test.as_ref().is_some_and(|run| run.result == Some(SmokeTestResult::Passed));
    (deployment.phase == Phase::Stepping && !deployment.is_rollback() && has_instances && !has_passed)
        .then_some((process.as_str(), test))
}

/// Returns the smoke test that must pass before the instance may get traffic.
pub(crate) fn awaited_by<'a>(state: &'a ClusterState, instance: &Instance) -> Option<&'a SmokeTest> {
    let deployment = state.active_deployment(instance.environment).filter(|d| d.to == instance.release)?;
    pending(state, deployment).filter(|(process, _)| *process == instance.process).map(|(_, test)| test)
}

/// Returns the smoke test that should be running now, and the instance in which it runs.
pub(crate) fn running<'a>(
    state: &'a ClusterState,
    deployment: &Deployment,
) -> Option<(&'a Instance, &'a SmokeTest)> {
    let run = deployment.smoke_test.as_ref().filter(|run| run.result.is_none())?;
    Some((state.instances.get(&run.instance).filter(|i| i.is_active())?, pending(state, deployment)?.1))
}

pub(crate) fn failure(deployment: &Deployment) -> Option<Cause> {
    let SmokeTestRun { instance, node, result } = deployment.smoke_test.as_deref()?.clone();
    let SmokeTestResult::Failed { reason, log_tail } = result? else { return None };
    Some(Cause::SmokeTest { instance, node, reason, log_tail })
}
