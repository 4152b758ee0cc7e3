//! Finds the dashboard's forms in its source, and compares them with the cases.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use temps_tests::check;
use temps_tests::error::Result;

/// The templates that render a declared form and its question.
const POSTING_TEMPLATES: [&str; 2] = ["form.html", "confirm.html"];

#[test]
fn every_form_has_a_case() -> Result {
    let api = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/api");
    let (mut forms, mut problems) = (BTreeSet::new(), BTreeSet::new());
    for path in [files_in(&api.join("templates"))?, files_in(&api.join("src/dashboard"))?].concat() {
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let source = fs::read_to_string(&path)?;
        forms.extend(declared_forms(&source).map(str::to_owned));
        if file.ends_with(".rs") || POSTING_TEMPLATES.contains(&&*file) {
            continue;
        }
        match filters(&file, &source) {
            Some(filters) => forms.extend(filters),
            None => drop(problems.insert(format!("{file} has a form that posts; declare it with `form!`"))),
        }
    }
    let cases: BTreeSet<_> = crate::SUBJECTS.concat().into_iter().map(str::to_owned).collect();
    problems.extend(forms.difference(&cases).map(|form| format!("{form} has no case")));
    problems.extend(cases.difference(&forms).map(|form| format!("{form} has a case, but no page shows it")));
    check!(
        problems.is_empty(),
        "see \"A dashboard form\" in docs/contributing/recipes.md:\n{}",
        Vec::from_iter(problems).join("\n")
    );
    Ok(())
}

#[test]
fn finds_each_kind_of_form() {
    let source =
        "{{ A::show(layout) }}{{ self::forms::B2::show(layout, x) }} {{ format::show(x) }}\n// C::show(";
    assert_eq!(Vec::from_iter(declared_forms(source)), ["A", "B2"]);
    let found = filters("a.html", "<form class=\"filter\"\n method=\"get\"></form><form method=\"get\">");
    assert_eq!(found, Some(vec!["a.html".to_owned(), "a.html#2".to_owned()]));
    for source in ["<FORM method=POST>", "<form>", "<form method=\"get\"><button formmethod=\"post\">"] {
        assert_eq!(filters("a.html", source), None, "{source}");
    }
}

fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_in(&path)? } else { vec![path] });
    }
    Ok(files)
}

fn code_lines(source: &str) -> impl Iterator<Item = &str> {
    source.lines().filter(|line| !line.trim_start().starts_with("//"))
}

/// Returns the `Name` of each `Name::show(`.
fn declared_forms(source: &str) -> impl Iterator<Item = &str> {
    let prefixes =
        code_lines(source).flat_map(|line| line.match_indices("::show(").map(|(end, _)| &line[..end]));
    let names = prefixes.filter_map(|text| text.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next());
    names.filter(|name| name.starts_with(char::is_uppercase))
}

/// Names the plain forms of a file after that file. Returns `None` unless all of them use GET.
fn filters(file: &str, source: &str) -> Option<Vec<String>> {
    let source = Vec::from_iter(code_lines(source)).join("\n").to_lowercase();
    let name = |(index, rest): (usize, &str)| {
        let is_filter = rest.split_once('>')?.0.contains("method=\"get\"") && !rest.contains("formmethod");
        is_filter.then(|| if index == 1 { file.to_owned() } else { format!("{file}#{index}") })
    };
    source.split("<form").enumerate().skip(1).map(name).collect()
}
