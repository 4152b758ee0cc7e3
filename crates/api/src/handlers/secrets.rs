//! Application secrets and image registry credentials. Responses never include secret values.

use temps_core::command::{Command, NewLogin, NewSecret, RegistryChange, SecretsChange};
use temps_core::model::{Redacted, SecretForm};
use temps_wire::proto::{
    ListRegistriesRequest, ListRegistriesResponse, ListSecretsRequest, ListSecretsResponse, Registry,
    RemoveRegistryRequest, Secret, SecretsChanged, SetRegistryRequest, SetSecretsRequest,
};
use tonic::Status;

use super::environments::find;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

pub(crate) async fn set_secrets(
    context: &ApiContext,
    caller: Caller,
    request: SetSecretsRequest,
) -> ApiResult<SecretsChanged> {
    let SetSecretsRequest { project, environment, set: new_secrets, remove, retire } = request;
    limits::check_environment(&project, &environment)?;
    limits::check_names("secret name", remove.iter())?;
    limits::check_names("secret name", retire.iter())?;
    let mut change = SecretsChange { project, environment, set: [].into(), remove, retire };
    for secret in new_secrets {
        limits::check_text_length("the secret name", &secret.name)?;
        let form = if secret.file { SecretForm::File } else { SecretForm::Variable };
        let name = secret.name.clone();
        if change.set.insert(secret.name, NewSecret { value: Redacted(secret.value), form }).is_some() {
            return Err(Status::invalid_argument(format!("the secret {name:?} is specified twice")));
        }
    }
    let no_change = context.propose_change(&caller, Command::SetSecrets(change)).await?;
    Ok(SecretsChanged { no_change })
}

pub(crate) async fn list_secrets(
    context: &ApiContext,
    _: Caller,
    request: ListSecretsRequest,
) -> ApiResult<ListSecretsResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = find(&state, &request.project, &request.environment)?;
    let secrets = environment.secrets.iter().map(|(name, secret)| Secret {
        name: name.clone(),
        file: secret.form == SecretForm::File,
        set_ms: secret.set_at,
        by: secret.set_by.clone(),
    });
    Ok(ListSecretsResponse { secrets: secrets.collect() })
}

pub(crate) async fn set_registry(
    context: &ApiContext,
    caller: Caller,
    request: SetRegistryRequest,
) -> ApiResult<SecretsChanged> {
    let SetRegistryRequest { host, user, password } = request;
    limits::check_text_length("the registry", &host)?;
    limits::check_text_length("the user", &user)?;
    let login = Some(NewLogin { user, password: Redacted(password) });
    let no_change =
        context.propose_change(&caller, Command::SetRegistry(RegistryChange { host, login })).await?;
    Ok(SecretsChanged { no_change })
}

pub(crate) async fn remove_registry(
    context: &ApiContext,
    caller: Caller,
    request: RemoveRegistryRequest,
) -> ApiResult<SecretsChanged> {
    limits::check_text_length("the registry", &request.host)?;
    let change = RegistryChange { host: request.host, login: None };
    let no_change = context.propose_change(&caller, Command::SetRegistry(change)).await?;
    Ok(SecretsChanged { no_change })
}

pub(crate) async fn list_registries(
    context: &ApiContext,
    _: Caller,
    _: ListRegistriesRequest,
) -> ApiResult<ListRegistriesResponse> {
    let state = context.read_best_effort().await.state;
    let registries = state.registries.iter().map(|(host, login)| Registry {
        host: host.clone(),
        user: login.user.clone(),
        set_ms: login.set_at,
        by: login.set_by.clone(),
    });
    Ok(ListRegistriesResponse { registries: registries.collect() })
}
