//! Resolves the `temps.toml` of a release for another environment, which takes the release's build.

use std::path::Path;

use temps_core::model::Spec;

use super::{FileError, NAME, ProjectFile, from_text};

/// Returns the settings that a deployment of the same directory to `target` would have had. `spec` came from `text`,
/// for `environment`, and supplies what was read or detected in that directory.
///
/// # Errors
/// [`FileError::Problems`] if the file is invalid for `target`.
pub fn for_other_environment(
    text: &str,
    (environment, spec): (&str, &Spec),
    target: &str,
) -> Result<ProjectFile, FileError> {
    let own = from_text(Path::new(NAME), text, environment)?;
    let mut file = from_text(Path::new(NAME), text, target)?;
    file.apply_overload_defaults();
    if !own.sets_affinity && !file.sets_affinity {
        file.spec.routes.options.affinity = spec.routes.options.affinity;
    }
    file.spec.health.path.clone_from(&spec.health.path);
    for (name, detected) in spec.processes.iter() {
        if let Some(process) = file.spec.processes.get_mut(name) {
            (process.port, process.requests.concurrency) = (detected.port, detected.requests.concurrency);
        }
    }
    file.spec.files.clone_from(&spec.files);
    file.spec.origin.clone_from(&spec.origin);
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::for_other_environment;
    use crate::file::parse;

    const TEXT: &str = "
        [processes.web]
        instances = 3
        [routes]
        domains = ['shop.example.com']
        [release]
        command = './migrate'
        [env]
        LEVEL = 'info'
        [environments.staging]
        processes.web = { instances = 1, memory = '128M' }
        routes = { basic_auth = 'LOGIN', domains = ['staging.example.com'] }
        env = { LEVEL = 'debug', FAKE_PAYMENTS = '1' }
        [environments.production]
        env.REGION = 'eu'";

    #[test]
    fn target_gets_its_own_overrides_and_what_was_detected() {
        let [mut staging, mut production] = ["staging", "production"].map(|name| parse(TEXT, name).unwrap());
        for file in [&mut staging, &mut production] {
            file.apply_overload_defaults();
            file.spec.health.path = "/up".to_owned();
            file.spec.routes.options.affinity = true;
            file.spec.processes.get_mut("web").unwrap().requests.concurrency = Some(4);
        }
        // As with `--skip-rehearsal`, which holds for one deployment.
        staging.spec.release.as_mut().unwrap().rehearse ^= true;
        assert_eq!(
            for_other_environment(TEXT, ("staging", &staging.spec), "production").unwrap(),
            production
        );
        let other = for_other_environment(TEXT, ("production", &production.spec), "demo").unwrap();
        assert!(other.spec.routes.domains.is_empty() && !other.spec.variables.contains_key("REGION"));
    }
}
