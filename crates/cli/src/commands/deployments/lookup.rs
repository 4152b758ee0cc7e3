//! Finds the deployment that a number, a release or a commit names.

use temps_wire::client::Api;
use temps_wire::proto::{Deployment, ListDeploymentsRequest};
use temps_wire::reference::Reference;

use crate::commands::Console;
use crate::exit::Failure;
use crate::settings::{Owner, PRODUCTION};

/// The most that a node lists.
const LIMIT: u32 = 500;

// The deployment that a command reads or changes.
#[derive(Clone, Debug, clap::Args)]
pub struct DeploymentArgs {
    /// The deployment's number, its release such as r12, or its commit
    #[arg(value_name = "ID")]
    pub(super) reference: Reference,
    #[command(flatten)]
    pub(super) owner: Owner,
}

impl DeploymentArgs {
    pub(super) async fn number(&self, console: &Console) -> Result<u64, Failure> {
        console.deployment_number(&self.reference, &self.owner).await
    }
}

impl Console {
    /// Returns the number of the newest deployment that `reference` names. Numbers are unique in the cluster. A commit
    /// is looked up in the selected project and environment.
    pub(in crate::commands) async fn deployment_number(
        &self,
        reference: &Reference,
        owner: &Owner,
    ) -> Result<u64, Failure> {
        let project =
            self.selected_project(owner.project.as_deref())?.map(|project| project.value).unwrap_or_default();
        let environment = match reference {
            Reference::Deployment(number) => return Ok(*number),
            Reference::Release(_) => String::new(),
            Reference::Commit(_) => {
                let selected = self.selected_environment(owner.environment.as_deref())?;
                selected.map_or_else(|| PRODUCTION.to_owned(), |environment| environment.value)
            }
        };
        Ok(self.find_deployment(reference, (&project, &environment)).await?.number)
    }

    /// Returns the number of the release that `reference` names in an environment.
    pub(in crate::commands) async fn release_number(
        &self,
        reference: Option<&Reference>,
        target: (&str, &str),
    ) -> Result<Option<u64>, Failure> {
        Ok(match reference {
            None => None,
            Some(Reference::Release(number)) => Some(*number),
            Some(reference) => Some(self.find_deployment(reference, target).await?.release),
        })
    }

    /// Returns the deployments of a project and an environment, the newest first. An empty name stands for all.
    pub(super) async fn deployments_of(
        &self,
        (project, environment): (&str, &str),
    ) -> Result<Vec<Deployment>, Failure> {
        let request = ListDeploymentsRequest {
            project: project.to_owned(),
            environment: environment.to_owned(),
            limit: LIMIT,
        };
        Ok(self.client()?.send(&request, Api::list_deployments).await?.deployments)
    }

    async fn find_deployment(
        &self,
        reference: &Reference,
        target: (&str, &str),
    ) -> Result<Deployment, Failure> {
        let deployments = self.deployments_of(target).await?;
        let found =
            reference.find(&deployments).map_err(|error| Failure::usage(error).help("choose one with -p"))?;
        found.cloned().ok_or_else(|| {
            let place: Vec<_> = [target.0, target.1].into_iter().filter(|name| !name.is_empty()).collect();
            let place = if place.is_empty() { "the cluster".to_owned() } else { place.join(" ") };
            Failure::other(format!("there is no deployment of {reference} in {place}")).help(
                "select another project or environment with -p and -e, or see  temps deployments list --all",
            )
        })
    }
}
