//! Runs `init` on small projects, and then asks what a deployment would still warn about.

mod javascript;
mod others;
mod python;
mod release;
mod restraint;

use std::collections::BTreeSet;
use std::fs;

use tempfile::TempDir;

use super::{NeedsInput, Remedy, find, waiting};
use crate::build_plan::{self, AvailableRuntimes, ProjectInput};
use crate::init::{InitOptions, InitialFile, draft};
use crate::{Directory, detect, file, pattern};

struct Example(TempDir);

impl Example {
    fn new(files: &[(&str, &str)]) -> Self {
        Self(tempfile::tempdir().unwrap()).with(files)
    }

    fn with(self, files: &[(&str, &str)]) -> Self {
        for (path, text) in files {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        self
    }

    /// Returns the names of the unmet needs, given `temps.toml` and the variables in the cluster.
    fn unmet(&self, text: &str, variables: &[&str]) -> String {
        let (directory, file) = (&Directory::local(self.0.path()), &file::parse(text, "production").unwrap());
        let input = ProjectInput { directory, file, missing_file: None };
        let plan = &build_plan::choose(input, AvailableRuntimes::Containers).unwrap();
        let cluster_variables = &BTreeSet::from_iter(variables.iter().map(|name| (*name).to_owned()));
        let needs = find(directory, NeedsInput { file, plan, context: directory, cluster_variables }).needs;
        Vec::from_iter(needs.into_iter().map(|need| need.name)).join(" ")
    }

    /// Checks that `init` finds exactly the needs `names` and writes `lines`, and that its steps meet those needs.
    /// Each of `lines` must be on after `--provision`, unless it starts with `#`.
    #[track_caller]
    fn check(&self, names: &str, lines: &[&str]) -> InitialFile {
        let options = InitOptions { project: Some("shop"), ..InitOptions::default() };
        let file = draft(&Directory::local(self.0.path()), options).unwrap();
        assert_eq!(
            Vec::from_iter(file.needs.iter().map(|need| &*need.name)).join(" "),
            names,
            "{}",
            file.text
        );
        // Before `--provision`, the file must need no secrets in the cluster.
        let plain = file::parse(&file.text, "production").unwrap();
        assert!(plain.build.options.secrets.is_empty(), "{}", file.text);

        let steps = file.needs.iter().flat_map(|need| &need.remedies);
        let steps = steps.filter(|step| !matches!(step, Remedy::Setting(_)));
        let variables = Vec::from_iter(steps.filter_map(Remedy::variable));
        let (text, _) =
            waiting::turn_on(&file.text, &variables.iter().map(|name| (*name).to_owned()).collect());
        let settings = String::from_iter(text.split_inclusive('\n').filter(|line| !line.starts_with('#')));
        for line in lines {
            assert!(
                if line.starts_with('#') { &text } else { &settings }.contains(line),
                "no {line} in\n{text}"
            );
        }
        let advised = file.needs.iter().filter(|need| matches!(need.remedies[..], [Remedy::Advice(_)]));
        assert_eq!(
            self.unmet(&text, &variables),
            Vec::from_iter(advised.map(|need| &*need.name)).join(" "),
            "{}",
            file.text
        );
        file
    }
}

/// Compiles every raw string of the rules. Patterns are compiled lazily, so an invalid one could otherwise go
/// unnoticed.
#[test]
fn all_patterns_are_valid() {
    let tree = detect::scan(&Directory::local(concat!(env!("CARGO_MANIFEST_DIR"), "/src")));
    let mut count = 0;
    for path in
        tree.paths().filter(|path| !path.contains("tests") && tree.text(path).contains("crate::pattern::"))
    {
        for found in pattern::find_all(r##"(?s)[ (\[]r(?:"([^"]*)"|#"(.*?)"#)"##, tree.text(path)) {
            pattern::is_match(found.groups.concat().leak(), "");
            count += 1;
        }
    }
    assert!(count > 300, "{count}");
}
