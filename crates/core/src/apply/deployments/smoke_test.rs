//! Records the start and the result of a deployment's smoke test.

use crate::apply::ApplyContext;
use crate::model::{EventKind, Instance, InstanceId, NodeId, Phase, SmokeTestResult, SmokeTestRun};
use crate::rollout::smoke_test;

impl ApplyContext<'_> {
    pub(in crate::apply) fn start_smoke_test(&mut self, instance: InstanceId) -> Option<()> {
        let record = self.state.instances.get(&instance)?;
        let Instance { environment, release, node, .. } = *record;
        let timeout = smoke_test::awaited_by(self.state, record)?.timeout;
        // Extend the deployment's deadline beyond the smoke test's timeout. The node enforces that timeout,
        // so the deadline only matters if the node never reports a result.
        let end = self
            .state
            .clock
            .saturating_add(timeout)
            .saturating_add(self.phase_timeout(release, Phase::Stepping));
        let deployment = self.state.active_deployment_mut(environment)?;
        deployment.deadline = deployment.deadline.map(|deadline| deadline.max(end));
        deployment.smoke_test = Some(Box::new(SmokeTestRun { instance, node, result: None }));
        self.emit_to_deployment(environment, EventKind::SmokeTestStarted { instance, node });
        Some(())
    }

    pub(in crate::apply) fn record_smoke_test(
        &mut self,
        node: NodeId,
        instance: InstanceId,
        result: &SmokeTestResult,
    ) -> Option<()> {
        let environment = self.state.instances.get(&instance)?.environment;
        smoke_test::running(self.state, self.state.active_deployment(environment)?)
            .filter(|(tested, _)| tested.id == instance && tested.node == node)?;
        self.state.active_deployment_mut(environment)?.smoke_test.as_mut()?.result = Some(result.clone());
        if *result == SmokeTestResult::Passed {
            self.emit_to_deployment(environment, EventKind::SmokeTestPassed { instance, node });
        }
        Some(())
    }
}
