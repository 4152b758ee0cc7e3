//! Finds the secrets that an environment's releases still have, even if the environment has removed them.

use std::collections::BTreeSet;

use temps_core::model::{ClusterState, EnvironmentId, Redacted, Variables};
use temps_core::previews::config_layers;

/// Returns the secret files of the environment's stored releases, and the variables that may have been secrets.
pub(super) fn secrets(state: &ClusterState, id: EnvironmentId) -> Vec<Redacted> {
    let project = state.project_of_environment(id).unwrap_or_default();
    let mut values = BTreeSet::new();
    for release in state.releases.in_group(id) {
        let layers = config_layers(state, project, state.environments.get(&id), &release.spec);
        let ordinary = Vec::from_iter(layers.iter().map(|layer| &layer.variables));
        values.extend(unexplained(&release.variables, &release.spec.variables, &ordinary));
        values.extend(release.files.values().map(|file| file.0.as_str()));
    }
    values.into_iter().map(|value| Redacted(value.to_owned())).collect()
}

/// Returns the values that come neither from `temps.toml` nor from a name that is still an ordinary variable. The
/// earlier values of such a variable stay readable.
fn unexplained<'a>(released: &'a Variables, in_file: &Variables, ordinary: &[&Variables]) -> Vec<&'a str> {
    let values = released.iter().filter(|(name, value)| {
        in_file.get(*name) != Some(*value) && !ordinary.iter().any(|layer| layer.contains_key(*name))
    });
    values.map(|(_, value)| value.0.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use temps_core::model::{Redacted, Variables};

    use super::unexplained;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), Redacted((*value).to_owned()))).collect()
    }

    #[test]
    fn a_removed_secret_counts_but_an_outdated_variable_does_not() {
        let released = variables(&[("KEY", "hunter22"), ("LEVEL", "verbose"), ("MODE", "production")]);
        let (in_file, ordinary) = (variables(&[("MODE", "production")]), variables(&[("LEVEL", "quiet")]));
        assert_eq!(unexplained(&released, &in_file, &[&ordinary]), ["hunter22"]);
    }
}
