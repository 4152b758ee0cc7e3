//! Gives a build the variables that tools such as Vite write into the built pages. Secrets are never among them.
//!
//! The values are part of a release's source, so a changed value needs another image, as changed code does.

use std::collections::BTreeMap;

use crate::model::{BuildOptions, Environment, Source, Spec};

/// The build argument with a shell script that exports all public variables. A generated Dockerfile reads this,
/// because it cannot declare a variable that is set later.
pub const SCRIPT_ARGUMENT: &str = "TEMPS_PUBLIC_VARIABLES";

const PREFIXES: [&str; 8] =
    ["VITE_", "NEXT_PUBLIC_", "NUXT_PUBLIC_", "REACT_APP_", "VUE_APP_", "GATSBY_", "PUBLIC_", "EXPO_PUBLIC_"];

/// Returns whether tools such as Vite inline a variable with this name into the built pages.
#[must_use]
pub fn is_inlined(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns `source` with the current public variables of `spec` and `layers`. `[build] args` take precedence.
pub(crate) fn add_to(source: &Source, spec: &Spec, layers: &[&Environment]) -> Source {
    let mut source = source.clone();
    let Source::Build { options, .. } = &mut source else { return source };
    let mut plain = spec.variables.clone();
    for layer in layers {
        plain.extend(layer.variables.clone());
        plain.retain(|name, _| !layer.secrets.contains_key(name));
    }
    let is_read = spec.origin.as_ref().is_some_and(|origin| origin.reads_public_variables);
    plain.retain(|name, _| is_read && is_inlined(name) && !options.args.contains_key(name));
    options.public_variables = plain.into_iter().map(|(name, value)| (name, value.0)).collect();
    source
}

/// Returns the build arguments that pass the public variables: one for each, and the [script](SCRIPT_ARGUMENT).
#[must_use]
pub fn arguments(options: &BuildOptions) -> BTreeMap<String, String> {
    let mut arguments = options.public_variables.clone();
    let export =
        |(name, value): (&String, &String)| format!("export {name}='{}';", value.replace('\'', "'\\''"));
    let script: String = arguments.iter().map(export).collect();
    arguments.extend((!script.is_empty()).then(|| (SCRIPT_ARGUMENT.to_owned(), script)));
    arguments
}
