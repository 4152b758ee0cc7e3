//! Writes a `temps.toml` from the file of another tool, and says what it could not carry over.

mod compose;
mod draft;
mod fly;
mod heroku;
mod kamal;
mod limits;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use self::draft::Draft;
use crate::{Unclear, file, text_file};

/// The largest file that is read, in bytes: the largest public ones have a few hundred KiB.
const BYTES_MAX: u64 = 4 << 20;

/// What became of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The file that was read.
    pub from: PathBuf,
    /// The text of a `temps.toml`.
    pub text: String,
    /// What is missing in it, and what to do about each, as sentences.
    pub left_out: Vec<String>,
    /// The name of the project.
    pub project: String,
    /// The image that is deployed, where none is built.
    pub image: Option<String>,
    /// Projects that the application needs, such as its database.
    pub others: Vec<Other>,
}

/// A project that an application needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Other {
    /// The directory of its `temps.toml`, from that of the application.
    pub place: String,
    /// The text of that file.
    pub text: String,
    /// The name of the project.
    pub project: String,
    /// Files that have to be copied into the directory, by their names there.
    pub copies: BTreeMap<String, PathBuf>,
}

/// Tools whose files are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    Compose,
    Kamal,
    Fly,
    Heroku,
}

/// Where they are looked for, in this order.
const FILES: [(&str, Tool); 8] = [
    ("compose.yaml", Tool::Compose),
    ("compose.yml", Tool::Compose),
    ("docker-compose.yaml", Tool::Compose),
    ("docker-compose.yml", Tool::Compose),
    ("config/deploy.yml", Tool::Kamal),
    ("fly.toml", Tool::Fly),
    ("app.json", Tool::Heroku),
    ("Procfile", Tool::Heroku),
];

impl Tool {
    fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?.to_ascii_lowercase();
        if let Some((_, tool)) = FILES.iter().find(|(file, _)| path.ends_with(file) || name == *file) {
            return Some(*tool);
        }
        match name.as_str() {
            name if name.starts_with("procfile") => Some(Tool::Heroku),
            name if name.contains("deploy") && (name.ends_with(".yml") || name.ends_with(".yaml")) => {
                Some(Tool::Kamal)
            }
            name if name.ends_with(".yml") || name.ends_with(".yaml") => Some(Tool::Compose),
            name if name.ends_with(".toml") => Some(Tool::Fly),
            _ => None,
        }
    }
}

/// Reads this file, or the one that is found in a directory.
///
/// # Errors
/// [`Unclear`] if there is none, or it cannot be read.
pub fn import(path: &Path) -> Result<Imported, Unclear> {
    let from = if path.is_dir() {
        let found = FILES.iter().map(|(file, _)| path.join(file)).find(|file| file.is_file());
        found.ok_or_else(|| {
            let names = FILES.map(|(file, _)| file).join(", ");
            Unclear::new(format!("there is no file of another tool in {}", path.display()))
                .help(format!("looked for: {names}"))
        })?
    } else {
        path.to_owned()
    };
    let unreadable = |why: String| Unclear::new(format!("{} cannot be read: {why}", from.display()));
    let size = std::fs::metadata(&from).map_err(|why| unreadable(why.to_string()))?.len();
    let tool = Tool::of(&from).ok_or_else(|| {
        unreadable(
            "its name is not that of a Compose file, a Procfile, config/deploy.yml, fly.toml or app.json"
                .to_owned(),
        )
    })?;
    if size > BYTES_MAX {
        return Err(unreadable(format!("it is larger than {} MiB", BYTES_MAX >> 20)));
    }
    let text = text_file::read(&from).map_err(|why| unreadable(why.to_string()))?;
    let directory = match (from.parent(), tool) {
        // Kamal's file is in a directory of its own.
        (Some(parent), Tool::Kamal) if parent.ends_with("config") => parent.parent().unwrap_or(parent),
        (parent, _) => parent.unwrap_or(Path::new(".")),
    };
    let mut drafts = match tool {
        Tool::Compose => compose::read(&text, directory),
        Tool::Kamal => kamal::read(&text).map(|draft| vec![draft]),
        Tool::Fly => fly::read(&text).map(|draft| vec![draft]),
        Tool::Heroku => heroku::read(&text, &from, directory).map(|draft| vec![draft]),
    }
    .map_err(unreadable)?
    .into_iter();
    let mut draft = drafts.next().unwrap_or_default();
    let project = draft.name(directory);
    let text = written(&mut draft, &from)?;
    let mut left_out = draft.left_out;
    let mut others = Vec::new();
    for mut other in drafts {
        let project = other.name(directory);
        let text = written(&mut other, &from)?;
        left_out.extend(other.left_out.into_iter().map(|line| format!("{project}: {line}")));
        others.push(Other { place: other.place, text, project, copies: other.copies });
    }
    let image = draft.build.get("image").and_then(|image| image.as_str()).map(str::to_owned);
    Ok(Imported { from, text, left_out, project, image, others })
}

/// The text of a file. What this version does not take is said, and never written.
fn written(draft: &mut Draft, from: &Path) -> Result<String, Unclear> {
    draft.tell_secrets();
    let mut text =
        format!("# From {}.\n{}", from.file_name().unwrap_or_default().to_string_lossy(), draft.text());
    let mut attempts = 0..limits::DROPPED_MAX;
    while let Err(problems) = file::parse(&text, "production") {
        if attempts.next().is_none() {
            let most = limits::DROPPED_MAX;
            return Err(Unclear::new(format!("{} has more than {most} invalid settings", from.display())));
        }
        let Some(dropped) = problems.first().and_then(|problem| draft.drop_at(&text, problem)) else {
            let why = problems.into_iter().next().map(|problem| problem.message).unwrap_or_default();
            return Err(Unclear::new(format!("what {} says does not fit: {why}", from.display())));
        };
        text = dropped;
    }
    Ok(text)
}

/// A file in YAML, with what its anchors stand for.
fn yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    // As Docker reads them: only `true` and `false` are booleans.
    let options = serde_saphyr::options! { strict_booleans: true };
    serde_saphyr::from_str_with_options(text, options).map_err(|why| {
        // Behind the reason comes the part of the file.
        let why = why.to_string();
        why.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}
