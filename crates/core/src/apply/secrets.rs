//! Secrets of applications, and credentials for registries.

use std::collections::BTreeMap;

use super::{Answer, Change, done, invalid, not_found, unchanged, validate};
use crate::command::{NewLogin, RegistryChange, Rejection, SecretsChange};
use crate::model::{
    ClusterState, Environment, EnvironmentId, Opaque, PREVIEWS, RegistryLogin, Release, Secret, SecretForm,
    Source, Spec, Variables,
};
use crate::previews::shared;
use crate::version::ISOLATION;

/// The longest name of a user at a registry, and of its password, in bytes. Keys of some clouds are files of JSON.
const USER_MAX: usize = 256;
const PASSWORD_MAX: usize = 64 << 10;

/// What a new release gets: its environment variables, and secrets as files.
pub(super) fn given(spec: &Spec, layers: &[&Environment]) -> (Variables, Variables) {
    let (mut variables, mut files) = (spec.variables.clone(), Variables::new());
    for environment in layers {
        variables.extend(environment.variables.clone());
        for (name, secret) in &environment.secrets {
            let into = match secret.form {
                SecretForm::Variable => &mut variables,
                SecretForm::File => &mut files,
            };
            into.insert(name.clone(), secret.value.clone());
        }
    }
    (variables, files)
}

impl Change<'_> {
    pub(super) fn set_secrets(&mut self, change: &SecretsChange) -> Answer {
        let SecretsChange { project, environment, set, remove, retire } = change;
        validate::name("project", project)?;
        validate::name("environment", environment)?;
        for (name, secret) in set {
            validate::secret(name, secret.form, &secret.value)?;
        }
        self.check_stays(project, environment)?;
        let known = self.state.environment(project, environment);
        let before = known.map(|e| e.secrets.clone()).unwrap_or_default();
        if let Some(missing) = remove.iter().find(|name| !before.contains_key(*name)) {
            return Err(not_found(format!("secret {missing:?} of {project} {environment}")));
        }
        let mut variables = known.map(|e| e.variables.clone()).unwrap_or_default();
        let mut secrets = before.clone();
        secrets.retain(|name, _| !remove.contains(name));
        for (name, new) in set {
            // What was a variable is read back by nobody any more.
            variables.remove(name);
            let same = |known: &Secret| known.value == new.value && known.form == new.form;
            if !secrets.get(name).is_some_and(same) {
                let (value, form, by) = (new.value.clone(), new.form, self.by.to_owned());
                secrets.insert(name.clone(), Secret { value, form, set: self.wall, by });
            }
        }
        validate::size(variables.iter().chain(secrets.iter().map(|(name, secret)| (name, &secret.value))))?;
        if let Some(missing) = retire.iter().find(|name| !secrets.contains_key(*name)) {
            return Err(not_found(format!("secret {missing:?} of {project} {environment}")));
        }
        let same = secrets == before && known.is_some_and(|e| e.variables == variables);
        let id = self.environment_named(project, environment);
        let mut replaced = false;
        for (name, secret) in retire.iter().filter_map(|name| secrets.get_key_value(name)) {
            replaced |= replace_former(self.state, id, name, &secret.value);
            let previews = inheriting(self.state, change).filter(|_| self.version >= ISOLATION);
            // A preview with a value of its own may have older releases with the inherited one.
            let current = |e: &Environment| {
                let own = e.secrets.get(name).map(|own| &own.value).or(e.variables.get(name));
                (e.id, own.unwrap_or(&secret.value).clone())
            };
            for (id, value) in previews.map(current).collect::<Vec<_>>() {
                replaced |= replace_former(self.state, id, name, &value);
            }
        }
        if same && !replaced {
            return unchanged();
        }
        if let Some(environment) = self.state.environments.get_mut(&id) {
            environment.secrets = secrets;
            environment.variables = variables;
        }
        done()
    }

    pub(super) fn set_registry(&mut self, change: &RegistryChange) -> Answer {
        let RegistryChange { host, login } = change;
        let Some(NewLogin { user, password }) = login else {
            return match self.state.registries.remove(host) {
                Some(_) => done(),
                None => Err(not_found(format!("credentials for the registry {host:?}"))),
            };
        };
        check_registry(host)?;
        if user.is_empty() || user.len() > USER_MAX || user.contains(|c: char| c.is_control() || c == ':') {
            return Err(invalid(format!(
                "the name of a registry's user has 1 to {USER_MAX} visible characters and no colon"
            )));
        }
        let Opaque(secret) = password;
        if secret.is_empty() || secret.len() > PASSWORD_MAX {
            return Err(invalid(format!("the password of a registry has 1 to {PASSWORD_MAX} bytes")));
        }
        let same = |known: &RegistryLogin| known.user == *user && known.password == *password;
        if self.state.registries.get(host).is_some_and(same) {
            return unchanged();
        }
        let (user, password, by) = (user.clone(), password.clone(), self.by.to_owned());
        let login = RegistryLogin { user, password, set: self.wall, by };
        self.state.registries.insert(host.clone(), login);
        done()
    }
}

/// Gives the current value of a secret to all releases of an environment that have it. Returns whether one had another value.
fn replace_former(state: &mut ClusterState, id: EnvironmentId, name: &str, current: &Opaque) -> bool {
    let mut replaced = false;
    let own: Vec<_> = state.releases.of(id).map(|release| release.id).collect();
    for release in &own {
        let Some(release) = state.releases.get_mut(release) else { continue };
        for given in [&mut release.variables, &mut release.files] {
            if let Some(value) = given.get_mut(name).filter(|value| *value != current) {
                *value = current.clone();
                replaced = true;
            }
        }
    }
    replaced
}

/// The previews that get the secrets of the changed environment.
fn inheriting<'a>(
    state: &'a ClusterState,
    change: &SecretsChange,
) -> impl Iterator<Item = &'a Environment> + use<'a> {
    let project = state.project(&change.project).filter(|_| change.environment == PREVIEWS);
    project.into_iter().flat_map(|project| state.environments_of(project.id)).filter(|e| e.preview.is_some())
}

/// Whether a change retires a secret that previews have inherited.
pub(crate) fn former_in_previews(state: &ClusterState, change: &SecretsChange) -> bool {
    !change.retire.is_empty() && inheriting(state, change).next().is_some()
}

/// Whether a secret that the build of a release has read has another value by now.
pub(crate) fn is_built_with_other_secrets(state: &ClusterState, release: &Release) -> bool {
    let Source::Build { options, .. } = &release.source else { return false };
    let project = state.project_of_environment(release.environment).unwrap_or_default();
    let own = state.environments.get(&release.environment);
    let layers: Vec<_> = shared(state, project, &release.spec).into_iter().chain(own).collect();
    let (variables, files) = given(&release.spec, &layers);
    options.secrets.iter().any(|name| {
        variables.get(name).or(files.get(name)) != release.variables.get(name).or(release.files.get(name))
    })
}

/// Refuses a release that needs secrets which nobody has set.
pub(super) fn check_set(
    spec: &Spec,
    (project, name): (&str, &str),
    layers: &[&Environment],
) -> Result<(), Rejection> {
    let is_set = |secret: &&String| layers.iter().any(|known| known.secrets.contains_key(*secret));
    let missing: Vec<_> = spec.secrets.iter().filter(|secret| !is_set(secret)).map(String::as_str).collect();
    let Some(first) = missing.first() else { return Ok(()) };
    let name = if spec.preview.is_some() { PREVIEWS } else { name };
    let what = if missing.len() == 1 { "this secret, which is" } else { "these secrets, which are" };
    Err(Rejection::Conflict {
        why: format!(
            "the application needs {what} not set in {name}: {}; set each with `temps secrets set {first} -p {project} -e {name}`",
            missing.join(", ")
        ),
    })
}

/// A host with or without a port, as names of images begin with it.
fn check_registry(host: &str) -> Result<(), Rejection> {
    let (name, port) = host.rsplit_once(':').unwrap_or((host, "443"));
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-';
    if !name.is_empty() && name.len() <= 253 && name.bytes().all(plain) && port.parse::<u16>().is_ok() {
        return Ok(());
    }
    Err(invalid(format!(
        "{host:?} is no registry; write its host as names of images begin with it, such as ghcr.io or registry.example.com:5000"
    )))
}

/// A variable cannot take the name of a secret: one of them would win silently.
pub(super) fn no_secret(secrets: &BTreeMap<String, Secret>, variables: &Variables) -> Result<(), Rejection> {
    match variables.keys().find(|name| secrets.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(invalid(format!(
            "{name} is a secret; replace it with `temps secrets set {name}`, or remove it first with `temps secrets rm {name}`"
        ))),
    }
}
