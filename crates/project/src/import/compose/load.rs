//! Reads a Compose application into one tree: with `.env`, override files, `include` and `extends`.
//!
//! All paths are relative to the application's directory.

use std::collections::BTreeSet;
use std::path::Path;

use super::interpolate::{Interpolator, Urls, Variables, read_dotenv};
use super::normalize::{merge, normalize_service, rebase, remove_reset};
use crate::import::files::{Repository, read_file};
use crate::import::limits::{Budget, MAX_DEPTH, MAX_NAME_BYTES, MAX_SERVICES};
use crate::import::node::{Node, Value};
use crate::import::values::join_path;
use crate::import::{placeholder, yaml};
use crate::names;

/// What opening a file costs, so that the budget also limits the number of files.
const FILE_COST: usize = 4 << 10;

struct Loader<'a> {
    root: &'a Path,
    repository: &'a Repository,
    budget: Budget,
    /// The files to merge. Errors need not name the first.
    paths: &'a [String],
    notes: BTreeSet<String>,
}

pub(super) struct Application {
    pub(super) file: Node,
    /// The contents of `.env`.
    pub(super) variables: Variables,
    pub(super) notes: BTreeSet<String>,
}

/// Merges `paths`. The first one and those that are absolute are the user's choice, and may be outside the
/// repository.
pub(super) fn load(root: &Path, repository: &Repository, paths: &[String]) -> Result<Application, String> {
    let mut loader = Loader { root, repository, budget: Budget::default(), paths, notes: BTreeSet::new() };
    let variables = loader.variables(".", &[])?;
    let mut file = loader.application(paths, ".", &variables, 0)?;
    remove_reset(&mut file);
    Ok(Application { file, variables, notes: loader.notes })
}

impl Loader<'_> {
    fn is_main_file(&self, path: &str) -> bool {
        self.paths.first().is_some_and(|first| first == path)
    }

    fn read(&mut self, path: &str) -> Result<String, String> {
        let is_chosen = self.is_main_file(path)
            || Path::new(path).is_absolute() && self.paths.iter().any(|other| other == path);
        let path = self.root.join(path);
        let text = if is_chosen { read_file(&path) } else { self.repository.read(&path) }?;
        self.budget.spend(FILE_COST + text.len())?;
        Ok(text)
    }

    fn copy_variables(&mut self, variables: &Variables) -> Result<Variables, String> {
        self.budget.spend(variables.iter().map(|(name, value)| name.len() + value.len()).sum())?;
        Ok(variables.clone())
    }

    /// Reads `files`, or without any the `.env` of the directory `base`.
    fn variables(&mut self, base: &str, files: &[String]) -> Result<Variables, String> {
        let mut default =
            Some(join_path(base, ".env")).filter(|path| files.is_empty() && self.root.join(path).is_file());
        if let Some(path) = default.take_if(|path| self.repository.excludes(&self.root.join(path))) {
            self.notes.insert(format!(
                "{path} was skipped: it leads outside the project's files. To use its values, replace it with a copy."
            ));
        }
        let mut variables = Variables::new();
        for path in files.iter().chain(&default) {
            let result =
                self.read(path).and_then(|text| read_dotenv(&text, &mut variables, &mut self.budget));
            result.map_err(|reason| format!("{path}: {reason}"))?;
        }
        Ok(variables)
    }

    /// Merges the files of one application, whose relative paths start in `base`.
    fn application(
        &mut self,
        paths: &[String],
        base: &str,
        variables: &Variables,
        depth: usize,
    ) -> Result<Node, String> {
        let mut result = Node::default();
        for path in paths {
            let mut file = self.file(path, base, variables)?;
            let includes = file.map_mut().and_then(|map| map.remove("include")).unwrap_or_default();
            for include in includes.items() {
                merge(&mut result, self.include(include, base, variables, depth + 1)?);
            }
            let extended = file["services"].entries().map(|(name, _)| {
                Ok((name.to_owned(), self.extended_service(&file, name, base, variables, 0)?))
            });
            let services = Value::Map(extended.collect::<Result<_, String>>()?);
            file.get_mut("services").into_iter().for_each(|node| node.value = services.clone());
            merge(&mut result, file);
            check_services(&result)?;
        }
        Ok(result)
    }

    fn file(&mut self, path: &str, base: &str, variables: &Variables) -> Result<Node, String> {
        let origin = if self.is_main_file(path) { String::new() } else { format!("{path}: ") };
        self.parse_file(path, base, variables).map_err(|reason| format!("{origin}{reason}"))
    }

    fn parse_file(&mut self, path: &str, base: &str, variables: &Variables) -> Result<Node, String> {
        let mut file = Node::default();
        for mut document in yaml::parse(&self.read(path)?, &mut self.budget)? {
            let mut variables = self.copy_variables(variables)?;
            let name = document["name"].peek().filter(|name| !name.contains('$'));
            let name = name.map_or_else(|| names::for_directory(self.root), str::to_owned);
            variables.entry("COMPOSE_PROJECT_NAME".to_owned()).or_insert(name);
            let mut interpolator = Interpolator::new(&variables, &mut self.budget);
            interpolator.expand_all(&mut document, Urls::Hide)?;
            if interpolator.has_invalid_syntax {
                let note =
                    "A `${` that Compose would reject was kept as it is. Write `$$` for a dollar sign.";
                self.notes.insert(note.to_owned());
            }
            for (key, section) in document.map_mut().into_iter().flatten() {
                for entry in section.children_mut() {
                    match key.as_str() {
                        "services" => {
                            normalize_service(entry, base);
                            inherit(entry.get_mut("environment"), &variables, &mut self.budget)?;
                            let arguments = entry.get_mut("build").and_then(|build| build.get_mut("args"));
                            inherit(arguments, &variables, &mut self.budget)?;
                        }
                        "secrets" | "configs" => rebase(entry.get_mut("file"), base),
                        _ => {}
                    }
                }
            }
            merge(&mut file, document);
        }
        check_services(&file)?;
        Ok(file)
    }

    fn include(&mut self, entry: &Node, base: &str, outer: &Variables, depth: usize) -> Result<Node, String> {
        if depth > MAX_DEPTH {
            return Err(format!("`include` forms a cycle, or is nested more than {MAX_DEPTH} levels deep"));
        }
        let paths_in =
            |node: &Node| node.items().iter().map(|item| path_in(item, base)).collect::<Result<Vec<_>, _>>();
        let paths = paths_in(if entry.map().is_some() { &entry["path"] } else { entry })?;
        let directory = paths_in(&entry["project_directory"])?.pop();
        let directory = directory.unwrap_or_else(|| directory_of(paths.first().map_or("", String::as_str)));
        let mut variables = self.variables(&directory, &paths_in(&entry["env_file"])?)?;
        variables.extend(self.copy_variables(outer)?);
        let mut included = self.application(&paths, &directory, &variables, depth)?;
        included.map_mut().map(|map| map.remove("name"));
        for build in included
            .get_mut("services")
            .into_iter()
            .flat_map(Node::children_mut)
            .filter_map(|s| s.get_mut("build"))
        {
            build
                .map_mut()
                .map(|map| map.entry("context".to_owned()).or_insert_with(|| Node::scalar(&*directory)));
        }
        Ok(included)
    }

    /// Returns a service of `file`, merged into the one that it extends.
    fn extended_service(
        &mut self,
        file: &Node,
        name: &str,
        base: &str,
        variables: &Variables,
        depth: usize,
    ) -> Result<Node, String> {
        if depth > MAX_DEPTH {
            return Err(format!("`extends` forms a cycle, or is nested more than {MAX_DEPTH} levels deep"));
        }
        let mut service = file["services"][name].clone();
        self.budget.spend(service.size())?;
        let Some(extends) = service.map_mut().and_then(|map| map.remove("extends")) else {
            return Ok(service);
        };
        let parent_name = extends["service"].or(&extends).peek().unwrap_or_default();
        let other_file;
        let (file, base) = if extends["file"].is_null() {
            (file, base.to_owned())
        } else {
            let path = path_in(&extends["file"], base)?;
            other_file = self.file(&path, &directory_of(&path), variables)?;
            (&other_file, directory_of(&path))
        };
        if file["services"][parent_name].is_null() {
            return Err(format!("{name} extends the service \"{parent_name}\", which does not exist"));
        }
        let mut parent = self.extended_service(file, parent_name, &base, variables, depth + 1)?;
        merge(&mut parent, service);
        Ok(parent)
    }
}

/// Gives the variables that have no value the one from `.env`.
fn inherit(map: Option<&mut Node>, variables: &Variables, budget: &mut Budget) -> Result<(), String> {
    for (name, node) in map.and_then(Node::map_mut).into_iter().flatten().filter(|(_, node)| node.is_null()) {
        node.value = variables.get(name).cloned().map_or(Value::Null, Value::Scalar);
        budget.spend(node.peek().map_or(0, str::len))?;
    }
    Ok(())
}

fn path_in(node: &Node, base: &str) -> Result<String, String> {
    let path = node.peek().ok_or("`include` and `extends` need the path of a file")?;
    match placeholder::first(path) {
        Some(name) => Err(format!("the path of a file depends on {name}; set that variable in .env")),
        None => Ok(join_path(base, path)),
    }
}

fn directory_of(path: &str) -> String {
    path.rsplit_once('/').map_or(".", |(directory, _)| directory).to_owned()
}

fn check_services(file: &Node) -> Result<(), String> {
    if file["services"].entries().count() > MAX_SERVICES {
        return Err(format!("it has more than {MAX_SERVICES} services"));
    }
    if file["services"].entries().any(|(name, _)| name.len() > MAX_NAME_BYTES) {
        return Err(format!("a service name is longer than {MAX_NAME_BYTES} bytes"));
    }
    Ok(())
}
