//! Fake handlers for settings, variables and redeploys.

use temps_wire::proto::{
    Accepted, GetSettingsRequest, GetSettingsResponse, ListVariablesRequest, ListVariablesResponse,
    RedeployRequest, SetSettingsRequest, SetSettingsResponse, SetVariablesRequest, SetVariablesResponse,
};
use tonic::{Request, Response};

use super::{FakeNode, Reply};

impl FakeNode {
    pub(super) fn set_variables(&self, request: Request<SetVariablesRequest>) -> Reply<SetVariablesResponse> {
        let mut cluster = self.record_call("set_variables", &request)?;
        let request = request.into_inner();
        cluster.variables.extend(request.set);
        cluster.removed_variables.extend(request.remove);
        Ok(Response::new(SetVariablesResponse::default()))
    }

    pub(super) fn list_variables(
        &self,
        request: Request<ListVariablesRequest>,
    ) -> Reply<ListVariablesResponse> {
        let cluster = self.authorize(&request)?;
        let to_entry = |(name, value): (&String, &String)| {
            (name.clone(), if request.get_ref().values { value.clone() } else { String::new() })
        };
        Ok(Response::new(ListVariablesResponse {
            variables: cluster.variables.iter().map(to_entry).collect(),
        }))
    }

    pub(super) fn redeploy(&self, request: Request<RedeployRequest>) -> Reply<Accepted> {
        let mut cluster = self.record_call("redeploy", &request)?;
        cluster.redeploys.push(request.get_ref().deployment);
        Self::accepted_response(&cluster)
    }

    pub(super) fn restart(&self, request: Request<temps_wire::proto::RestartRequest>) -> Reply<Accepted> {
        let mut cluster = self.record_call("restart", &request)?;
        cluster.restarts.push(request.into_inner());
        Self::accepted_response(&cluster)
    }

    pub(super) fn set_settings(&self, request: Request<SetSettingsRequest>) -> Reply<SetSettingsResponse> {
        let mut cluster = self.record_call("set_settings", &request)?;
        cluster.settings_updates.push(request.into_inner());
        let deployment = cluster.settings.deployment;
        Ok(Response::new(SetSettingsResponse { no_change: cluster.no_change, deployment }))
    }

    pub(super) fn get_settings(&self, request: Request<GetSettingsRequest>) -> Reply<GetSettingsResponse> {
        Ok(Response::new(self.authorize(&request)?.settings.clone()))
    }
}
