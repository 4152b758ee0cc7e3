//! Creates the project and the environments that `temps.toml` names, when a command first needs them.

use temps_core::names::{BUILT_IN_ENVIRONMENTS, is_near_miss};
use temps_project::{Directory, file};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{CreateEnvironmentRequest, DeclaredNames};
use tonic::{Response, Status};

use crate::commands::Console;
use crate::exit::Failure;

impl Console {
    /// Sends a request that stores something in a project, and in one of its environments unless that is empty. If
    /// they do not exist and `./temps.toml` names them, creates them and sends the request again.
    pub(in crate::commands) async fn send_to_declared<R: Clone, T>(
        &self,
        (project, environment): (&str, &str),
        request: &R,
        operation: impl AsyncFn(&mut Api, R) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let client = self.client()?;
        let error = match client.send(request, &operation).await {
            Err(error @ ClientError::NotFound { .. }) => error,
            result => return Ok(result?),
        };
        let directory = Directory::local(&self.cwd);
        // An invalid file is the cause, unless it belongs to another project.
        if let Err(invalid) = file::load(&directory, file::PRODUCTION)
            && !matches!(invalid, file::FileError::Missing { .. })
            && file::project_name(&directory).is_none_or(|name| name == project)
        {
            return Err(Failure::usage(invalid));
        }
        let declared = names_in(&directory);
        let environments =
            || BUILT_IN_ENVIRONMENTS.into_iter().chain(declared.environments.iter().map(String::as_str));
        if declared.project == project
            && (environment.is_empty() || environments().any(|name| name == environment))
        {
            create(&client, (project, environment), declared).await?;
            return Ok(client.send(request, &operation).await?);
        }
        // The cluster cannot suggest a name that only the file has.
        let suggestion = match declared.project == project {
            true => environments().find(|name| is_near_miss(environment, name)),
            false => Some(declared.project.as_str()).filter(|name| is_near_miss(project, name)),
        };
        let suggestion =
            suggestion.map(|name| format!("{name:?}")).filter(|name| !error.to_string().contains(name));
        let help = suggestion.map(|name| format!("did you mean {name}? temps.toml names it"));
        Err(help.into_iter().fold(error.into(), Failure::help))
    }
}

/// Returns the names in a directory's `temps.toml`. A missing or invalid file has none.
pub(in crate::commands) fn names_in(directory: &Directory) -> DeclaredNames {
    let file = file::load(directory, file::PRODUCTION).unwrap_or_default();
    DeclaredNames {
        project: file.project.unwrap_or_default(),
        environments: file.environments.into_iter().collect(),
    }
}

/// Creates the project and the environment, unless one of them is a near miss of another name.
pub(super) async fn create(
    client: &Client,
    (project, environment): (&str, &str),
    declared: DeclaredNames,
) -> Result<(), Failure> {
    let (project, environment) = (project.to_owned(), environment.to_owned());
    let request = CreateEnvironmentRequest { project, environment, declared: Some(declared) };
    match client.send(&request, Api::create_environment).await {
        // A node that lacks this operation creates whatever the next request names.
        Ok(_) | Err(ClientError::Unsupported { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
