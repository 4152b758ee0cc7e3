//! Decides which values are secret for an instance.
//!
//! A release does not record which of its variables are secrets. A variable therefore counts as one unless
//! `temps.toml` or the environment has the same value as an ordinary variable.

use temps_core::model::{
    ClusterState, Environment, EnvironmentId, Instance, PREVIEW_ENVIRONMENT, Redacted, Release, Variables,
};
use temps_core::previews::config_layers;
use temps_core::workload::Workload;

use crate::mask::url_passwords;

/// Returns the secrets among the variables and the secret files that an instance gets. Of an ordinary variable,
/// only the password in a URL is secret. A derived variable is masked where it contains the secret that it comes
/// from, so a host name that is taken from a database's URL stays readable.
pub(super) fn given_to(
    state: &ClusterState,
    instance: &Instance,
    [variables, files]: [&Variables; 2],
) -> Vec<Redacted> {
    let release = state.releases.get(&instance.release);
    let is_secret = |name: &String| {
        release.is_none_or(|release| {
            let layers = layers(state, release);
            let mut ordinary = layers.iter().map(|layer| &layer.variables).chain([&release.spec.variables]);
            release.variables.get(name).is_some_and(|value| !ordinary.any(|all| all.get(name) == Some(value)))
        })
    };
    let mut secrets = Vec::from_iter(files.values().cloned());
    for (name, value) in variables {
        if is_secret(name) {
            secrets.push(value.clone());
        } else {
            secrets.extend(url_passwords(&value.0).map(Redacted::from_file_content));
        }
    }
    secrets
}

/// Returns the secrets that the instance's release has now.
pub(super) fn of_release(state: &ClusterState, instance: &Instance) -> Vec<Redacted> {
    let release = state.releases.get(&instance.release);
    release.map(|release| given_to(state, instance, [&release.variables, &release.files])).unwrap_or_default()
}

/// Returns the current secrets of an environment, which may have been ordinary variables when an
/// instance started. For a managed database, these are the passwords that its containers get while they run.
pub(super) fn current(state: &ClusterState, id: EnvironmentId) -> Vec<Redacted> {
    let Some(environment) = state.environments.get(&id) else { return Vec::new() };
    let Some(database) = Workload::of(state, environment).database() else {
        return own_and_inherited(state, environment);
    };
    database.secrets(state)
}

/// Does not use [`layers`], because a log can outlive its release.
fn own_and_inherited(state: &ClusterState, environment: &Environment) -> Vec<Redacted> {
    let project = state.project_of_environment(environment.id).filter(|_| environment.preview.is_some());
    let parent = project.and_then(|project| state.environment(project, PREVIEW_ENVIRONMENT));
    let secrets = parent.into_iter().chain([environment]).flat_map(|layer| layer.secrets.values());
    secrets.map(|secret| secret.value.clone()).collect()
}

fn layers<'a>(state: &'a ClusterState, release: &Release) -> Vec<&'a Environment> {
    let project = state.project_of_environment(release.environment).unwrap_or_default();
    config_layers(state, project, state.environments.get(&release.environment), &release.spec)
}

#[cfg(test)]
mod tests {
    use temps_core::apply::apply;
    use temps_core::command::{Command, Entry, LOG_FORMAT, NewSecret, SecretsChange};
    use temps_core::model::{ClusterState, Preview, Redacted, SecretForm};

    use super::own_and_inherited;

    fn set_secret(environment: &str) -> Command {
        let secret = NewSecret { value: Redacted(format!("of {environment}")), form: SecretForm::Variable };
        Command::SetSecrets(SecretsChange {
            project: "shop".to_owned(),
            environment: environment.to_owned(),
            set: [("KEY".to_owned(), secret)].into(),
            remove: Vec::new(),
            retire: Vec::new(),
            withdraw: Vec::new(),
        })
    }

    #[test]
    fn only_a_preview_inherits_secrets() {
        let commands = [
            Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() },
            Command::CreateProject { name: "shop".to_owned() },
            set_secret("preview"),
            set_secret("production"),
        ];
        let mut state = ClusterState::default();
        for (command, index) in commands.into_iter().zip(1..) {
            let entry = Entry {
                version: LOG_FORMAT,
                clock: 0,
                wall_time: 0,
                key: None,
                actor: String::new(),
                command,
            };
            apply(&mut state, index, &entry).result().expect("a valid command");
        }
        let mut environment = state.environment("shop", "production").unwrap().clone();
        let [inherited, own] = ["of preview", "of production"].map(|value| Redacted(value.to_owned()));
        assert_eq!(own_and_inherited(&state, &environment), std::slice::from_ref(&own));
        environment.preview = Some(Preview::default());
        assert_eq!(own_and_inherited(&state, &environment), [inherited, own]);
    }
}
