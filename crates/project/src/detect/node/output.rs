//! Finds where a project's build writes its output, from the build script and the tools' configuration.

use serde_json::Value;

use super::package::Package;
use super::scripts;
use crate::detect::nginx::HashDetection;
use crate::detect::sign::Manifest;
use crate::detect::{Report, is_safe_path};

/// Options and variables with which build scripts name their output directory.
const OUTPUT_OPTIONS: [&str; 5] = ["--outDir", "--out-dir", "--dist-dir", "--dest", "BUILD_PATH"];
/// Settings that make a site's links start with a path: a file's path prefix and a key.
const BASE_SETTINGS: [(&str, &str); 9] = [
    ("vite.config.", "base"),
    ("astro.config.", "base"),
    ("svelte.config.", "base"),
    ("next.config.", "basePath"),
    ("docusaurus.config.", "baseUrl"),
    ("vue.config.", "publicPath"),
    ("gatsby-config.", "pathPrefix"),
    (".vitepress/config.", "base"),
    ("docs/.vitepress/config.", "base"),
];

/// Replaces the placeholders in a path or command of the framework table.
pub(super) fn fill(template: &str, package: &Package) -> String {
    let angular = template.contains("{angular}").then(|| angular_output(package)).flatten();
    let docs = package.tree.paths().find_map(|path| {
        path.split_once("/.vitepress/").or(path.split_once("/.vuepress/")).map(|(directory, _)| directory)
    });
    template
        .replace("{angular}", angular.as_deref().unwrap_or("dist"))
        .replace("{docs}", docs.filter(|path| is_safe_path(path)).unwrap_or("."))
}

/// Returns the directory in which a static site is expected.
pub(super) fn site_directory(package: &Package, default: &str, settings: &[(&str, &str)]) -> String {
    let words: Vec<&str> = scripts::words(package.build_script()).flat_map(|word| word.split('=')).collect();
    let in_script =
        words.windows(2).find(|pair| OUTPUT_OPTIONS.contains(&pair[0])).map(|pair| pair[1].to_owned());
    // `tsc` has an `--outDir` too.
    let in_script = in_script.filter(|_| !package.build_script().contains("tsc --outDir"));
    let in_config = || settings.iter().find_map(|(file, key)| literal_setting(&package.tree.code(file), key));
    let configured = in_script.or_else(in_config).filter(|path| is_inside_project(path));
    let path = configured.unwrap_or_else(|| fill(default, package));
    path.trim_start_matches("./").trim_end_matches('/').to_owned()
}

/// Returns the path, such as `/docs`, under which the site's pages expect its files. `has_command` means
/// that `[build] command` replaces the build.
pub(super) fn base_path(package: &Package, has_command: bool, report: &mut Report) -> Option<String> {
    let in_config =
        BASE_SETTINGS.iter().find_map(|(file, key)| literal_setting(&package.tree.code(file), key));
    let homepage = package.json["homepage"].as_str().filter(|_| package.has_package("react-scripts"));
    let in_homepage = homepage.map(|url| match url.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("", |start| &rest[start..]).to_owned(),
        None => url.to_owned(),
    });
    let base = in_config.or(in_homepage).filter(|_| has_command || !replaces_base(package))?;
    if base.contains("://") {
        report.warn(format!(
            "this site's pages load their scripts and styles from {base}, not from Temps; remove that address from its \
             configuration, unless you upload each build there"
        ));
    }
    let path = base.trim_matches('/');
    is_inside_project(path).then(|| format!("/{path}")).filter(|_| !path.starts_with('.'))
}

/// Returns whether Vite's base is replaced with `/`. GitHub Pages has the files of another build, so pages that
/// load their scripts from there would be empty.
pub(super) fn replaces_base(package: &Package) -> bool {
    let base = literal_setting(&package.tree.code("vite.config."), "base");
    base.is_some_and(|base| base.contains(".github.io/"))
        && package.script("build").is_some_and(|line| line.ends_with("vite build"))
}

/// Chooses how to recognise content-hashed files in the build output.
pub(super) fn hash_detection(package: &Package) -> HashDetection {
    let script = package.build_script();
    let config = format!("{} {script}", package.tree.code("vite.config.")).to_ascii_lowercase();
    let has_custom_output =
        ["filenames", "publicdir", "root:", "copy", "cp "].iter().any(|word| config.contains(word));
    if script.contains("vite build") && !has_custom_output {
        HashDetection::Vite
    } else {
        HashDetection::ByName
    }
}

fn is_inside_project(path: &str) -> bool {
    is_safe_path(path) && !path.starts_with('/') && !path.contains("..") && !matches!(path, "." | "./")
}

/// Returns the value of `key: "value"` in JavaScript, if it is a plain string.
fn literal_setting(code: &str, key: &str) -> Option<String> {
    code.match_indices(key).find_map(|(start, _)| {
        let continues_name = code[..start].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let value = code[start + key.len()..].trim_start_matches(['"', '\'']).strip_prefix(':')?;
        let value = value.trim_start().strip_prefix(['"', '\'', '`'])?;
        value.split(['"', '\'', '`']).next().filter(|_| !continues_name).map(str::to_owned)
    })
}

/// Returns the output path of the first application in `angular.json`.
fn angular_output(package: &Package) -> Option<String> {
    let config: Value = serde_json::from_str(package.tree.text("angular.json")).ok()?;
    let (name, project) = config["projects"].as_object()?.iter().find(|(_, project)| {
        project["projectType"] == "application" && project["architect"].get("build").is_some()
    })?;
    let setting = &project["architect"]["build"]["options"]["outputPath"];
    let path = setting.as_str().or(setting["base"].as_str()).map_or(format!("dist/{name}"), str::to_owned);
    is_inside_project(&path).then_some(path)
}
