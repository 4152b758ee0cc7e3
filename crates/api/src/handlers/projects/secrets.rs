//! Application secrets and image registry credentials. Responses never include secret values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::apply::check_registry_login;
use temps_core::command::{Command, NewLogin, NewSecret, RegistryChange, SecretsChange};
use temps_core::model::{Redacted, SecretForm, canonical_registry};
use temps_wire::proto::{
    self, ListRegistriesRequest, ListRegistriesResponse, ListSecretsRequest, ListSecretsResponse, Registry,
    RemoveRegistryRequest, Secret, SecretsChanged, SetRegistryRequest, SetSecretsRequest,
};
use tonic::Status;

use super::environments::{check_not_reserved, find};
use crate::auth::caller::Caller;
use crate::backends::LoginCheck;
use crate::context::ApiContext;
use crate::limits;
use crate::refusal::truncate_message;
use crate::result::ApiResult;

pub(crate) async fn set_secrets(
    context: &ApiContext,
    caller: Caller,
    request: SetSecretsRequest,
) -> ApiResult<SecretsChanged> {
    let SetSecretsRequest { project, environment, set: new_secrets, remove, retire, withdraw } = request;
    limits::check_environment(&project, &environment)?;
    limits::check_names("secret name", remove.iter())?;
    limits::check_names("secret name", retire.iter())?;
    limits::check_names("secret name", withdraw.iter())?;
    let mut change = SecretsChange { project, environment, set: [].into(), remove, retire, withdraw };
    let state = context.read_fresh().await?;
    let stored = state.environment(&change.project, &change.environment);
    for mut secret in new_secrets {
        limits::check_text_length("the secret name", &secret.name)?;
        let name = secret.name.clone();
        // A new value for a file must not take the file away from the application.
        secret.file |=
            stored.and_then(|e| e.secrets.get(&name)).is_some_and(|old| old.form == SecretForm::File);
        if !secret.file {
            check_not_reserved(&name)?;
        }
        if change.set.insert(name.clone(), parse_secret(secret)?).is_some() {
            return Err(Status::invalid_argument(format!("the secret {name:?} is specified twice")));
        }
    }
    let no_change = context.propose_change(&caller, Command::SetSecrets(change)).await?;
    Ok(SecretsChanged { no_change, warning: None })
}

fn parse_secret(secret: proto::NewSecret) -> ApiResult<NewSecret> {
    let proto::NewSecret { name, value, file, base64 } = secret;
    let content = match (file, base64) {
        (false, false) => return Ok(NewSecret { value: Redacted(value), form: SecretForm::Variable }),
        (false, true) => {
            return Err(Status::invalid_argument(format!(
                "the secret {name:?} is in Base64, which is only for files; store it as a file, or send the text itself"
            )));
        }
        (true, false) => value.into_bytes(),
        // The `base64` program wraps its lines.
        (true, true) => {
            STANDARD.decode(value.split_ascii_whitespace().collect::<String>()).map_err(|_| {
                Status::invalid_argument(format!(
                    "the value of the secret {name:?} is not Base64; use the output of `base64 FILE`"
                ))
            })?
        }
    };
    Ok(NewSecret { value: Redacted::from_file_content(content), form: SecretForm::File })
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
    let host = canonical_registry(&host).to_owned();
    let login = NewLogin { user, password: Redacted(password) };
    check_registry_login(&host, &login)
        .map_err(|rejection| Status::invalid_argument(rejection.to_string()))?;
    let warning = match context.images.check_login(&host, &login).await {
        LoginCheck::Accepted => None,
        LoginCheck::Refused(reason) => {
            return Err(Status::invalid_argument(truncate_message(format!(
                "{host} refused the login of {:?}, so it was not stored; check the user name and the password ({reason})",
                login.user
            ))));
        }
        LoginCheck::Unknown(reason) => {
            Some(truncate_message(format!("the credentials could not be checked: {reason}")))
        }
    };
    let change = RegistryChange { host, login: Some(login) };
    let no_change = context.propose_change(&caller, Command::SetRegistry(change)).await?;
    Ok(SecretsChanged { no_change, warning })
}

pub(crate) async fn remove_registry(
    context: &ApiContext,
    caller: Caller,
    request: RemoveRegistryRequest,
) -> ApiResult<SecretsChanged> {
    limits::check_text_length("the registry", &request.host)?;
    // Older versions stored Docker Hub's aliases as they were typed.
    let is_stored = context.ledger.state().registries.contains_key(&request.host);
    let host = if is_stored { &request.host } else { canonical_registry(&request.host) };
    let change = RegistryChange { host: host.to_owned(), login: None };
    let no_change = context.propose_change(&caller, Command::SetRegistry(change)).await?;
    Ok(SecretsChanged { no_change, warning: None })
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
