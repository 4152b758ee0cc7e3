//! Recognizes an application's source code, which an import must neither replace nor hide behind a volume.

use std::path::Path;

use super::files::{list_entries, list_files};
use crate::Directory;
use crate::detect::{self, DetectInput};
use crate::file::{DOCKERFILE, ProjectFile};

const CODE_EXTENSIONS: [&str; 18] = [
    "js", "mjs", "jsx", "ts", "tsx", "vue", "svelte", "py", "rb", "php", "go", "rs", "java", "kt", "scala",
    "cs", "ex", "exs",
];
/// Path suffixes that identify an application even if detection cannot build it.
const MANIFESTS: [&str; 6] = ["package.json", "manage.py", "mix.exs", ".csproj", "pom.xml", "gradlew"];
const PACKAGE_DIRECTORIES: [&str; 3] = ["node_modules", "vendor", "venv"];
/// Minimum number of source files for an application. Fewer may just be a database's maintenance scripts.
const MIN_CODE_FILES: usize = 10;

/// Returns whether `directory` has application source code. A `package.json` with only tools does not count.
pub(super) fn is_in(directory: &Path) -> bool {
    let tree = detect::scan(&Directory::local(directory));
    let is_detected = || detect::detect(DetectInput { tree: &tree, file: &ProjectFile::default() }).is_ok();
    let mut entries = list_entries(directory);
    // Ignore the top-level `package.json` here, because it may only list tools. `is_detected` checks it.
    entries.retain(|path| {
        !path.ends_with("package.json") && !PACKAGE_DIRECTORIES.iter().any(|name| path.ends_with(name))
    });
    let files: Vec<_> = entries
        .into_iter()
        .flat_map(|path| if path.is_dir() { list_files(&path) } else { vec![path] })
        .collect();
    tree.has_file(DOCKERFILE)
        || files.iter().any(|path| MANIFESTS.iter().any(|ending| path.to_string_lossy().ends_with(ending)))
        || files.iter().filter(|path| is_code(path)).count() >= MIN_CODE_FILES
        || detect::is_known_project(&tree) && is_detected()
}

pub(super) fn is_code(path: &Path) -> bool {
    path.extension().is_some_and(|extension| CODE_EXTENSIONS.iter().any(|known| extension == *known))
}
