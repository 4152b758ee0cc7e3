//! Stores each node's SSH destination and options in `machines.toml`, next to the user's configuration file.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use temps_project::text_file;

use super::ssh::Target;
use crate::exit::Failure;
use crate::settings::{Settings, write_private_file};

/// SSH targets, keyed by node name.
pub(super) type Targets = BTreeMap<String, Target>;

/// Returns the saved SSH targets of the current CLI context.
pub(super) fn load(settings: &Settings) -> Result<Targets, Failure> {
    Ok(load_contexts(&path(settings))?.remove(&settings.context().value).unwrap_or_default())
}

pub(super) fn store(settings: &Settings, targets: Targets) -> Result<(), Failure> {
    change(settings, |saved| saved.extend(targets))
}

/// Deletes the saved SSH targets of removed nodes, because their machines may be rented to somebody else
/// next. Errors are ignored, because commands skip stale entries anyway.
pub(crate) fn forget(settings: &Settings, is_gone: impl Fn(&str) -> bool) {
    if path(settings).exists() {
        let _ = change(settings, |saved| saved.retain(|name, _| !is_gone(name)));
    }
}

fn change(settings: &Settings, edit: impl FnOnce(&mut Targets)) -> Result<(), Failure> {
    let mut contexts = load_contexts::<Targets>(&path(settings))?;
    edit(contexts.entry(settings.context().value).or_default());
    write_private_file(&path(settings), &toml::to_string(&contexts).map_err(Failure::other)?)
}

/// Reads a TOML file that maps each CLI context name to a value.
pub(super) fn load_contexts<T: DeserializeOwned>(path: &Path) -> Result<BTreeMap<String, T>, Failure> {
    let result = match text_file::read(path) {
        Ok(text) => toml::from_str(&text).map_err(|error| error.message().to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error.to_string()),
    };
    result.map_err(|error| {
        Failure::other(format!("cannot read {}: {error}; correct or delete it", path.display()))
    })
}

fn path(settings: &Settings) -> PathBuf {
    settings.paths.config.with_file_name("machines.toml")
}
