//! Application secrets and registry credentials.

use std::collections::BTreeMap;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::command::{NewLogin, NewSecret, RegistryChange, Rejection, SecretsChange};
use crate::derived::{self, Inputs, Site};
use crate::model::{
    ClusterState, Environment, EnvironmentId, PREVIEW_ENVIRONMENT, Redacted, RegistryLogin, Release, Secret,
    SecretForm, Source, Spec, Variables,
};
use crate::previews::config_layers;

/// Size limits for registry credentials, in bytes. The password limit is large because some cloud providers
/// use a JSON key file as the password.
const MAX_USER_LEN: usize = 256;
const MAX_PASSWORD_LEN: usize = 64 << 10;

/// Resolves the environment variables and the secret files of a new release.
pub(in crate::apply) fn resolve_values(spec: &Spec, layers: &[&Environment]) -> (Variables, Variables) {
    let mut variables = spec.variables.clone();
    let mut files = Variables::new();
    for environment in layers {
        variables.extend(environment.variables.clone());
        for (name, secret) in &environment.secrets {
            let target = match secret.form {
                SecretForm::Variable => &mut variables,
                SecretForm::File => &mut files,
            };
            target.insert(name.clone(), secret.value.clone());
        }
    }
    (variables, files)
}

/// Returns the variables and secret files that a release with `spec` would get now.
pub(crate) fn next_values(
    state: &ClusterState,
    project: &str,
    environment: Option<&Environment>,
    spec: &Spec,
) -> (Variables, Variables) {
    let layers = config_layers(state, project, environment, spec);
    resolve_values(spec, &layers)
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn set_secrets(&mut self, change: &SecretsChange) -> ApplyResult {
        let SecretsChange { project, environment, set, remove, retire, withdraw } = change;
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        for (name, secret) in set {
            validate::secret(name, secret.form, &secret.value)?;
        }
        self.check_not_removing(project, environment)?;
        let existing = self.state.environment(project, environment);
        let previous_secrets = existing.map(|e| e.secrets.clone()).unwrap_or_default();
        let is_pending_removal = |name: &String| {
            self.format.withdraws_removed_secrets()
                && existing.is_some_and(|e| is_still_live(self.state, e, name))
        };
        let mut changed_names = remove.iter().chain(withdraw.iter().filter(|name| !is_pending_removal(name)));
        if let Some(missing_name) = changed_names.find(|name| !previous_secrets.contains_key(*name)) {
            return Err(not_found(format!("secret {missing_name:?} of {project} {environment}")));
        }
        let mut variables = existing.map(|e| e.variables.clone()).unwrap_or_default();
        let mut secrets = previous_secrets.clone();
        for name in remove {
            secrets.remove(name);
        }
        let mut set = set.clone();
        for name in withdraw {
            if set.contains_key(name) || remove.contains(name) || retire.contains(name) {
                return Err(invalid(format!("the secret {name:?} cannot be both withdrawn and changed")));
            }
            let live = existing.and_then(|e| self.state.live_release(e)).ok_or_else(|| {
                invalid(format!(
                    "{project} {environment} has no live release to take the value of {name} from"
                ))
            })?;
            // Do not store a value that a preview inherited as the preview's own secret, because the preview
            // must keep receiving changes to the inherited secret.
            let inherited =
                config_layers(self.state, project, None, &live.spec).pop().and_then(|e| e.secrets.get(name));
            match running_secret(live, name)
                .filter(|own| inherited.is_none_or(|secret| secret.value != own.value))
            {
                Some(secret) => _ = set.insert(name.clone(), secret),
                None => _ = secrets.remove(name),
            }
        }
        for (name, new_secret) in &set {
            // Remove any variable with the same name, so that its value can no longer be read back.
            variables.remove(name);
            let is_same =
                |existing: &Secret| existing.value == new_secret.value && existing.form == new_secret.form;
            if !secrets.get(name).is_some_and(is_same) {
                let value = new_secret.value.clone();
                let form = new_secret.form;
                let set_by = self.actor.to_owned();
                secrets.insert(name.clone(), Secret { value, form, set_at: self.wall_time, set_by });
            }
        }
        validate::total_size(
            variables.iter().chain(secrets.iter().map(|(name, secret)| (name, &secret.value))),
        )?;
        if let Some(missing_name) = retire.iter().find(|name| !secrets.contains_key(*name)) {
            return Err(not_found(format!("secret {missing_name:?} of {project} {environment}")));
        }
        let is_unchanged = secrets == previous_secrets && existing.is_some_and(|e| e.variables == variables);
        let id = self.ensure_environment(project, environment);
        let mut replaced = false;
        for (name, secret) in retire.iter().filter_map(|name| secrets.get_key_value(name)) {
            replaced |= replace_old_values(self.state, id, name, &secret.value);
            let previews = previews_that_inherit(self.state, change)
                .filter(|_| self.format.retires_secrets_in_previews());
            // Even if a preview now overrides the secret, its older releases may still hold the inherited
            // value.
            let effective_value = |e: &Environment| {
                let local_value =
                    e.secrets.get(name).map(|local_value| &local_value.value).or(e.variables.get(name));
                (e.id, local_value.unwrap_or(&secret.value).clone())
            };
            for (id, value) in previews.map(effective_value).collect::<Vec<_>>() {
                replaced |= replace_old_values(self.state, id, name, &value);
            }
        }
        if is_unchanged && !replaced {
            return unchanged();
        }
        if let Some(environment) = self.state.environments.get_mut(&id) {
            environment.secrets = secrets;
            environment.variables = variables;
        }
        done()
    }

    pub(in crate::apply) fn set_registry(&mut self, change: &RegistryChange) -> ApplyResult {
        let RegistryChange { host, login } = change;
        let Some(login @ NewLogin { user, password }) = login else {
            return match self.state.registries.remove(host) {
                Some(_) => done(),
                None => Err(not_found(format!("credentials for the registry {host:?}"))),
            };
        };
        check_registry_login(host, login)?;
        let is_same = |existing: &RegistryLogin| existing.user == *user && existing.password == *password;
        if self.state.registries.get(host).is_some_and(is_same) {
            return unchanged();
        }
        let user = user.clone();
        let password = password.clone();
        let set_by = self.actor.to_owned();
        let login = RegistryLogin { user, password, set_at: self.wall_time, set_by };
        self.state.registries.insert(host.clone(), login);
        done()
    }
}

/// Returns the value that a release uses for a secret. Returns `None` if there is no value, or if it comes
/// from `temps.toml`.
fn running_secret(release: &Release, name: &str) -> Option<NewSecret> {
    let value = release.value(name).filter(|value| release.spec.variables.get(name) != Some(value))?;
    let form = if release.files.contains_key(name) { SecretForm::File } else { SecretForm::Variable };
    Some(NewSecret { value: value.clone(), form })
}

/// Whether the live release runs with a value of `name` that no variable of the environment accounts for.
fn is_still_live(state: &ClusterState, environment: &Environment, name: &str) -> bool {
    !environment.variables.contains_key(name)
        && state.live_release(environment).is_some_and(|live| running_secret(live, name).is_some())
}

/// Writes a secret's current value into each of the environment's releases that uses the secret. Returns
/// whether any release had a different value.
fn replace_old_values(state: &mut ClusterState, id: EnvironmentId, name: &str, new_value: &Redacted) -> bool {
    let mut replaced = false;
    let ids: Vec<_> = state.releases.in_group(id).map(|release| release.id).collect();
    for release in &ids {
        let Some(release) = state.releases.get_mut(release) else { continue };
        for values in [&mut release.variables, &mut release.files] {
            if let Some(value) = values.get_mut(name).filter(|value| *value != new_value) {
                *value = new_value.clone();
                replaced = true;
            }
        }
    }
    replaced
}

/// Returns the previews that inherit secrets from the changed environment.
fn previews_that_inherit<'a>(
    state: &'a ClusterState,
    change: &SecretsChange,
) -> impl Iterator<Item = &'a Environment> + use<'a> {
    let project = state.project(&change.project).filter(|_| change.environment == PREVIEW_ENVIRONMENT);
    project.into_iter().flat_map(|project| state.environments_of(project.id)).filter(|e| e.preview.is_some())
}

/// Returns whether any of the release's build secrets has changed since the build.
pub(crate) fn has_stale_build_secrets(state: &ClusterState, release: &Release) -> bool {
    let Source::Build { options, .. } = &release.source else { return false };
    let project = state.project_of_environment(release.environment).unwrap_or_default();
    let environment = state.environments.get(&release.environment);
    let layers = config_layers(state, project, environment, &release.spec);
    let (variables, files) = resolve_values(&release.spec, &layers);
    let templates = options
        .secrets
        .iter()
        .filter(|name| !variables.contains_key(*name))
        .filter_map(|name| release.spec.derived_variables.get(name));
    let references = templates.flat_map(|template| derived::referenced_names(template));
    options.secrets.iter().map(String::as_str).chain(references).any(|name| {
        variables.get(name).or(files.get(name)) != release.variables.get(name).or(release.files.get(name))
    })
}

/// Returns whether the release's image was built with outdated public addresses. That is the case if a new
/// build would get different values for the derived variables (`[derived_env]` in `temps.toml`).
pub(in crate::apply) fn has_stale_build_addresses(state: &ClusterState, release: &Release) -> bool {
    let Source::Build { options, .. } = &release.source else { return false };
    let (environment, spec) = (state.environments.get(&release.environment), &*release.spec);
    let project = state.project_of_environment(release.environment).unwrap_or_default();
    let (variables, _) = next_values(state, project, environment, spec);
    let has_moved = release.address_digest != derived::address_digest(Site { state, environment, spec });
    derived::build_argument_names(spec)
        .any(|name| has_moved || variables.get(name) != release.variables.get(name))
        || has_moved && options.secrets.iter().any(|name| spec.derived_variables.contains_key(name))
}

/// Rejects a release whose derived variables cannot be computed.
pub(in crate::apply) fn check_derived_variables(
    site: Site<'_>,
    (project, name): (&str, &str),
    inputs: Inputs<'_>,
) -> Result<(), Rejection> {
    let missing_names = Vec::from_iter(derived::missing_names(site.spec, inputs));
    if let Some(advice) = missing_names.iter().find_map(|name| derived::advice_for_unavailable(name)) {
        return Err(Rejection::Conflict { reason: advice });
    }
    let Some(first) = missing_names.first() else {
        return derived::check_values(site, inputs).map_err(invalid);
    };
    let name = if site.spec.preview.is_some() { PREVIEW_ENVIRONMENT } else { name };
    Err(Rejection::Conflict {
        reason: format!(
            "[derived_env] refers to variables that are not set in {name}: {}; link a database, or set each with `temps secrets set {first} -p {project} -e {name}`; to do without one, run `temps env set {first}= -p {project} -e {name}`",
            missing_names.join(", ")
        ),
    })
}

/// Rejects a release that requires secrets that are not set, unless `is_provided` accepts their names.
pub(in crate::apply) fn check_required_secrets(
    spec: &Spec,
    (project, name): (&str, &str),
    layers: &[&Environment],
    is_provided: impl Fn(&String) -> bool,
) -> Result<(), Rejection> {
    let is_set = |secret: &&String| {
        is_provided(secret) || layers.iter().any(|layer| layer.secrets.contains_key(*secret))
    };
    let missing_names: Vec<_> =
        spec.secrets.iter().filter(|secret| !is_set(secret)).map(String::as_str).collect();
    let Some(first_missing) = missing_names.first() else { return Ok(()) };
    let name = if spec.preview.is_some() { PREVIEW_ENVIRONMENT } else { name };
    let phrase = if missing_names.len() == 1 { "this secret, which is" } else { "these secrets, which are" };
    Err(Rejection::Conflict {
        reason: format!(
            "the application needs {phrase} not set in {name}: {}; set each with `temps secrets set {first_missing} -p {project} -e {name}`",
            missing_names.join(", ")
        ),
    })
}

/// Checks the form of registry credentials.
///
/// # Errors
/// Fails if the host, the user name or the password is malformed.
pub fn check_registry_login(host: &str, login: &NewLogin) -> Result<(), Rejection> {
    let NewLogin { user, password } = login;
    check_registry(host)?;
    if user.is_empty() || user.len() > MAX_USER_LEN || user.contains(|c: char| c.is_control() || c == ':') {
        return Err(invalid(format!(
            "the registry user name must be 1 to {MAX_USER_LEN} visible characters and must not contain a colon"
        )));
    }
    let Redacted(secret) = password;
    if secret.is_empty() || secret.len() > MAX_PASSWORD_LEN {
        return Err(invalid(format!("the registry password must be 1 to {MAX_PASSWORD_LEN} bytes long")));
    }
    Ok(())
}

/// Checks that `host` is a registry host with an optional port, as it appears in image references.
fn check_registry(host: &str) -> Result<(), Rejection> {
    let (name, port) = host.rsplit_once(':').unwrap_or((host, "443"));
    let is_valid_char = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-';
    if !name.is_empty() && name.len() <= 253 && name.bytes().all(is_valid_char) && port.parse::<u16>().is_ok()
    {
        return Ok(());
    }
    Err(invalid(format!(
        "{host:?} is not a registry host; write it as it appears in image names, such as ghcr.io or registry.example.com:5000"
    )))
}

/// Rejects a variable that has the same name as a secret, because one would silently override the other.
pub(in crate::apply) fn check_no_name_clash(
    secrets: &BTreeMap<String, Secret>,
    variables: &Variables,
) -> Result<(), Rejection> {
    match variables.keys().find(|name| secrets.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(invalid(format!(
            "{name} is a secret; replace it with `temps secrets set {name}`, or remove it first with `temps secrets rm {name}`"
        ))),
    }
}
