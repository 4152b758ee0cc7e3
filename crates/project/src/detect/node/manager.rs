//! Package managers: which one a project uses, and the commands that install it and the project's packages.

use super::package::Package;
use super::{lock, scripts};
use crate::detect::Report;
use crate::detect::range::{PNPM_LINES, npm_tag};
use crate::detect::sign::Manifest;
use crate::detect::version::{self, parse_exact_version};
use crate::detect::writer::DockerfileWriter;

/// Lock files in order of precedence, each with its package manager.
const LOCK_FILES: [(&str, &str); 6] = [
    ("pnpm-lock.yaml", "pnpm"),
    ("yarn.lock", "yarn"),
    ("package-lock.json", "npm"),
    ("npm-shrinkwrap.json", "npm"),
    ("bun.lock", "bun"),
    ("bun.lockb", "bun"),
];
const CONFIG_FILES: [&str; 5] = [".npmrc", ".yarnrc", ".yarnrc.yml", "bunfig.toml", ".pnpmfile.cjs"];
/// Lifecycle scripts that run during install and may need all of the project's files.
const INSTALL_HOOKS: [&str; 4] = ["preinstall", "install", "postinstall", "prepare"];
/// Version ranges that refer to the project's own files.
const LOCAL_RANGES: [&str; 6] = ["file:", "link:", "portal:", "patch:", "./", "../"];
/// Development tools that would download a browser, and the variable that prevents it.
const DOWNLOAD_SWITCHES: [(&str, &str); 3] = [
    ("cypress", "CYPRESS_INSTALL_BINARY=0"),
    ("puppeteer", "PUPPETEER_SKIP_DOWNLOAD=1"),
    ("chromedriver", "CHROMEDRIVER_SKIP_DOWNLOAD=true"),
];

#[derive(Clone, Debug)]
pub(super) struct PackageManager {
    kind: Kind,
    lock_file: Option<&'static str>,
    is_lock_outdated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    Npm,
    /// Yarn 1, which ships with most Node images.
    YarnClassic,
    /// Yarn 2 or later, in this version.
    YarnBerry(String),
    Pnpm(String),
    /// Bun, which also serves as the application's runtime.
    Bun,
}

impl PackageManager {
    pub(super) fn detect(package: &Package, report: &mut Report) -> Self {
        let mut locks: Vec<_> =
            LOCK_FILES.into_iter().filter(|(file, _)| package.tree.is_uploaded(file)).collect();
        // Of several lock files, the one that is still maintained belongs to the package manager in use.
        locks.sort_by_cached_key(|(file, _)| lock::missing_package(package, file).is_some());
        let declared = declared_manager(package);
        let (name, reason) = match (declared, locks.first()) {
            (Some((name, _)), _) => (name, "package.json"),
            (None, Some((file, name))) => (*name, *file),
            (None, None) if package.tree.has_file("pnpm-workspace.yaml") => ("pnpm", "pnpm-workspace.yaml"),
            (None, None) if runs_bun(package) => ("bun", "the scripts in package.json"),
            (None, None) => ("npm", "the default"),
        };
        let version = declared.and_then(|(_, version)| parse_exact_version(version));
        let kind = match name {
            "pnpm" => Kind::Pnpm(version.map_or_else(|| pnpm_version(package), str::to_owned)),
            "yarn" => yarn_kind(package, version),
            "bun" => Kind::Bun,
            _ => Kind::Npm,
        };
        let lock_file = locks.iter().find(|(_, manager)| *manager == name).map(|(file, _)| *file);
        let unlocked_package = lock_file.and_then(|file| Some((file, lock::missing_package(package, file)?)));
        if let Some((file, missing)) = &unlocked_package {
            report.warn(format!(
                "{file} is out of date for {missing}, so builds may install different versions; run `{name} install` and commit the result"
            ));
        }
        if declared.is_none() && locks.iter().any(|(_, manager)| *manager != name) {
            report.warn(format!(
                "found lock files for several package managers; {reason} is used, so remove the others"
            ));
        }
        let has_packages = |key| package.json[key].as_object().is_some_and(|packages| !packages.is_empty());
        if lock_file.is_none() && ["dependencies", "devDependencies"].into_iter().any(has_packages) {
            report.warn(
                "there is no lock file: each build installs the newest matching packages; add a lock file for reproducible builds",
            );
        }
        let label = match &kind {
            Kind::YarnBerry(version) | Kind::Pnpm(version) => format!("{name} {version}"),
            Kind::Npm | Kind::YarnClassic | Kind::Bun => name.to_owned(),
        };
        report.decide("package manager", label, reason);
        Self { kind, lock_file, is_lock_outdated: unlocked_package.is_some() }
    }

    pub(super) fn name(&self) -> &'static str {
        match self.kind {
            Kind::Npm => "npm",
            Kind::YarnClassic | Kind::YarnBerry(_) => "yarn",
            Kind::Pnpm(_) => "pnpm",
            Kind::Bun => "bun",
        }
    }

    pub(super) fn is_bun(&self) -> bool {
        self.kind == Kind::Bun
    }

    /// Makes a command of `node` or `npm` run in this package manager's image.
    pub(super) fn adapt(&self, command: &str) -> String {
        match command.split_once(' ') {
            Some(("node" | "npm", arguments)) if self.is_bun() => format!("bun {arguments}"),
            _ => command.to_owned(),
        }
    }

    pub(super) fn runtime_label(&self, version: &str) -> String {
        format!("{} {version}", if self.is_bun() { "Bun" } else { "Node" })
    }

    /// Returns the base image for a version of the runtime, and the image's unprivileged user.
    pub(super) fn image(&self, version: &str) -> (String, &'static str) {
        if self.is_bun() {
            (format!("oven/bun:{version}"), "bun")
        } else {
            (format!("node:{version}"), "node")
        }
    }

    /// Installs the package manager itself, if the image lacks it.
    pub(super) fn add_setup(&self, out: &mut DockerfileWriter) {
        // `--force` replaces the Yarn 1 that an image may have.
        match &self.kind {
            Kind::Npm | Kind::Bun => out,
            Kind::YarnClassic => out.step("command -v yarn || npm install -g --force yarn"),
            Kind::YarnBerry(version) => {
                let install = |version| format!("npm install -g --force @yarnpkg/cli-dist@{version}");
                // A few releases were not published as this package.
                match version.rsplit_once('.').filter(|(minor, _)| minor.contains('.')) {
                    Some((minor, _)) => {
                        out.step(format!("{} || {}", install(version.as_str()), install(minor)))
                    }
                    None => out.step(install(version.as_str())),
                }
            }
            Kind::Pnpm(version) => out.step(format!("npm install -g pnpm@{version}")),
        };
    }

    /// Returns the variables that the package manager needs in every stage.
    pub(super) fn variables(&self, package: &Package) -> Vec<(&'static str, &'static str)> {
        if !matches!(self.kind, Kind::YarnBerry(_)) {
            return Vec::new();
        }
        let settings = package.tree.code(".yarnrc.yml");
        let linker = settings.lines().find(|line| line.starts_with("nodeLinker")).unwrap_or_default();
        // Plug'n'Play, the default, would keep the packages in a cache that is not part of the image.
        let uses_pnp = !linker.contains("node-modules") && !linker.contains("pnpm");
        // The checksums depend on this setting, which may come from a directory above the project.
        let is_compressed = package.tree.text("yarn.lock").contains("\n  cacheKey: 10\n");
        let linker = uses_pnp.then_some(("YARN_NODE_LINKER", "node-modules"));
        linker.into_iter().chain(is_compressed.then_some(("YARN_COMPRESSION_LEVEL", "mixed"))).collect()
    }

    /// Returns the files that the install step needs, or `None` if it may need all of them.
    pub(super) fn install_inputs(&self, package: &Package) -> Option<Vec<&'static str>> {
        let sections = ["dependencies", "devDependencies", "resolutions", "overrides"];
        let ranges =
            sections.iter().filter_map(|key| package.json[key].as_object()).flat_map(|map| map.values());
        let is_local = |range: &str| LOCAL_RANGES.iter().any(|prefix| range.starts_with(prefix));
        let needs_all = INSTALL_HOOKS.iter().any(|hook| package.script(hook).is_some())
            || package.is_workspace()
            || ranges.filter_map(|range| range.as_str()).any(is_local)
            || ["patches", ".yarn"].iter().any(|directory| package.tree.has_directory(directory))
            || package.tree.has_file("binding.gyp");
        let files: Vec<&str> =
            ["package.json"].into_iter().chain(self.lock_file).chain(CONFIG_FILES).collect();
        (!needs_all).then(|| package.tree.uploaded_files(&files))
    }

    /// Returns the install command, which honours the lock file exactly if there is one, and the reason for it.
    pub(super) fn install_command(&self, package: &Package) -> (String, String) {
        let lock_start: String = package.tree.text("package-lock.json").chars().take(500).collect();
        let command = match (&self.kind, self.lock_file.filter(|_| !self.is_lock_outdated)) {
            // npm 6 wrote this format, and ignored conflicts between peer dependencies.
            (Kind::Npm, Some(_)) if lock_start.contains("\"lockfileVersion\": 1,") => {
                "npm ci --legacy-peer-deps"
            }
            (Kind::Npm, Some(_)) => "npm ci",
            (Kind::Npm, None) => "npm install",
            (Kind::YarnClassic, Some(_)) => "yarn install --frozen-lockfile",
            (Kind::YarnBerry(_), Some(_)) => "yarn install --immutable",
            (Kind::YarnClassic | Kind::YarnBerry(_), None) => "yarn install",
            (Kind::Pnpm(_), Some(_)) if !lock::has_hidden_member(package) => "pnpm install --frozen-lockfile",
            // This still installs the locked versions wherever they match.
            (Kind::Pnpm(_), _) => "pnpm install --no-frozen-lockfile",
            (Kind::Bun, Some(_)) => "bun install --frozen-lockfile",
            (Kind::Bun, None) => "bun install",
        };
        (command.to_owned(), self.lock_file.unwrap_or("package.json").to_owned())
    }

    pub(super) fn add_install(&self, out: &mut DockerfileWriter, package: &Package, command: &str) {
        let cache = match self.kind {
            Kind::Npm => "/root/.npm",
            // Concurrent installs corrupt this cache.
            Kind::YarnClassic => "/usr/local/share/.cache/yarn,sharing=locked",
            Kind::YarnBerry(_) => "/root/.yarn/berry/cache",
            Kind::Pnpm(_) => "/root/.local/share/pnpm/store",
            Kind::Bun => "/root/.bun/install/cache",
        };
        let switches = DOWNLOAD_SWITCHES.iter().filter(|(name, _)| package.has_package(name));
        let mut script: String = switches.map(|(_, switch)| format!("export {switch}; ")).collect();
        // `NODE_ENV=production` would omit the build tools.
        if out.has_arg_or_secret("NODE_ENV") {
            script.push_str("unset NODE_ENV; ");
        }
        out.step_with_caches(&[cache], script + &package.in_directory(command));
    }
}

/// Returns whether the build or start script needs Bun.
fn runs_bun(package: &Package) -> bool {
    scripts::runs_bun(&scripts::start_and_build(package)) || package.has_package("@types/bun")
}

/// Returns the package manager's name and version from `packageManager` or `devEngines`.
fn declared_manager(package: &Package) -> Option<(&str, &str)> {
    let dev_engine = &package.json["devEngines"]["packageManager"];
    let (name, version) = match package.json["packageManager"].as_str() {
        Some(text) => text.split_once('@').unwrap_or((text, "")),
        None => (dev_engine["name"].as_str()?, dev_engine["version"].as_str().unwrap_or_default()),
    };
    let version = version.trim_start_matches(['^', '~']).split('+').next().unwrap_or_default();
    LOCK_FILES.iter().any(|(_, manager)| *manager == name).then_some((name, version))
}

/// Infers pnpm's version. Versions 9 to 12 share a lock file format, but from 10 on, packages are not built
/// unless the project allows it. A project therefore gets 9 unless something shows that it uses a newer one.
fn pnpm_version(package: &Package) -> String {
    let (lock, settings) = (package.tree.text("pnpm-lock.yaml"), package.tree.code("pnpm-workspace.yaml"));
    let format = lock.lines().find_map(|line| line.strip_prefix("lockfileVersion:")).unwrap_or_default();
    let has_settings = settings.lines().any(|line| {
        line.starts_with(char::is_alphabetic)
            && !line.starts_with("packages:")
            && !line.starts_with("catalog")
    });
    let inferred = match format.trim().trim_matches(['\'', '"']) {
        old if old.starts_with('5') => return "7".to_owned(),
        old if old.starts_with('6') => return "8".to_owned(),
        // Version 11 reads these too, but crashes on Node before 22.13.
        _ if lock.starts_with("---") || settings.contains("allowBuilds:") => "12",
        _ if has_settings
            || lock.contains("Checksum: sha256-")
            || package.json["pnpm"].get("onlyBuiltDependencies").is_some() =>
        {
            "10"
        }
        _ => "9",
    };
    let in_file = version::declared(&package.tree, &[], &["pnpm"]).map(|(version, _)| version);
    let range = in_file.as_deref().or(package.json["engines"]["pnpm"].as_str());
    range.and_then(|range| npm_tag(range, inferred, PNPM_LINES)).unwrap_or_else(|| inferred.to_owned())
}

fn yarn_kind(package: &Package, declared_version: Option<&str>) -> Kind {
    let lock = package.tree.text("yarn.lock");
    let metadata = lock.split_once("\n__metadata:").map(|(_, rest)| rest);
    let format = metadata.and_then(|text| text.split_whitespace().nth(1)?.parse::<u32>().ok());
    let version = match (declared_version, format) {
        (Some(version), _) if version == "1" || version.starts_with("1.") => return Kind::YarnClassic,
        // Only the last releases of Yarn 2 were published as packages.
        (Some(version), _) if version.starts_with("2.") => "2",
        (Some(version), _) => version,
        (None, Some(..5)) => "2",
        (None, Some(5..8)) => "3",
        // Later versions would rewrite these formats, which an immutable install refuses.
        (None, Some(8)) => "4.12",
        (None, Some(9)) => "4.14",
        (None, Some(10)) => "4.19",
        (None, Some(_)) => "4",
        (None, None) if lock.is_empty() && package.tree.has_file(".yarnrc.yml") => "4",
        (None, None) => return Kind::YarnClassic,
    };
    Kind::YarnBerry(version.to_owned())
}
