//! Chooses the version of Node, and finds the address on which a server's source code listens.

use super::manager::PackageManager;
use super::package::Package;
use super::scripts;
use crate::detect::range::{NODE_LINES, npm_tag};
use crate::detect::sign::Manifest;
use crate::detect::version::{self, parse_exact_version};
use crate::detect::{PORT, Report};

/// LTS version used if the project specifies none.
const DEFAULT_VERSION: &str = "24";
/// Maximum number of words in the start command that are tried as file names.
const MAX_WORDS: usize = 100;
const LTS_NAMES: [(&str, &str); 8] = [
    ("dubnium", "10"),
    ("erbium", "12"),
    ("fermium", "14"),
    ("gallium", "16"),
    ("hydrogen", "18"),
    ("iron", "20"),
    ("jod", "22"),
    ("krypton", "24"),
];
/// Native packages that do not compile for the default version: the package, its first major version that
/// needs a newer Node, and the Node version for older ones.
const NEEDS_OLDER_NODE: [(&str, u32, &str); 6] = [
    ("@rails/webpacker", 5, "14"),
    ("node-sass", 6, "14"),
    ("node-sass", 8, "16"),
    ("node-sass", 10, "18"),
    ("better-sqlite3", 10, "20"),
    ("better-sqlite3", 12, "22"),
];
/// Packages, and their first major version that no longer uses webpack 4.
const WEBPACK_4_USERS: [(&str, u32); 7] = [
    ("webpack", 5),
    ("react-scripts", 5),
    ("@vue/cli-service", 5),
    ("@angular/cli", 13),
    ("next", 12),
    ("nuxt", 3),
    ("vuepress", 2),
];

/// Lets webpack 4 hash with MD4. Node needs the option from version 17 on, and rejects it before.
pub(in crate::detect) const LEGACY_OPENSSL: &str =
    "NODE_OPTIONS=\"$NODE_OPTIONS $(node --help | grep -o -m 1 -e --openssl-legacy-provider)\"";

/// Returns the image tag of Node, or of Bun if that runs the project.
pub(super) fn choose_version(package: &Package, manager: &PackageManager, report: &mut Report) -> String {
    if manager.is_bun() {
        let declared = version::declared(&package.tree, &[".bun-version"], &["bun"]);
        let declared = declared.filter(|(text, _)| text != "latest");
        let found = declared.map(|(text, file)| (parse_exact_version(&text).map(str::to_owned), file));
        return version::choose("Bun", found, "1", report);
    }
    let is_older = |(name, first_fixed, _): &&(&str, u32, &str)| {
        package.major_version(name).is_some_and(|major| major < *first_fixed)
    };
    let constraint = NEEDS_OLDER_NODE.iter().find(is_older);
    let default = constraint.map_or(DEFAULT_VERSION, |(_, _, version)| version);
    let to_tag = |text: &str| match text.to_ascii_lowercase().trim_start_matches("lts/") {
        "*" | "lts" | "node" | "stable" | "latest" => Some(default.to_owned()),
        name => match LTS_NAMES.iter().find(|(lts, _)| *lts == name) {
            Some((_, version)) => Some((*version).to_owned()),
            None => npm_tag(&name.replace(',', " "), default, NODE_LINES),
        },
    };
    let in_file = version::declared(&package.tree, &[".node-version", ".nvmrc"], &["node", "nodejs"]);
    let in_json = |section: &str, source| Some((package.json[section]["node"].as_str()?.to_owned(), source));
    let declared = in_file
        .or_else(|| in_json("engines", "engines.node in package.json"))
        .or_else(|| in_json("volta", "volta.node in package.json"));
    let found = declared.map(|(text, source)| (to_tag(&text), source));
    let reason = constraint.map(|(name, ..)| format!("the newest that this version of {name} supports"));
    let implied = reason.as_deref().map(|reason| (Some(default.to_owned()), reason));
    version::choose("Node", found.or(implied), default, report)
}

/// Returns [`LEGACY_OPENSSL`] if the build needs it.
pub(super) fn legacy_openssl(package: &Package) -> Option<&'static str> {
    let is_older =
        |(name, first_fixed): &(&str, u32)| package.major_version(name).is_some_and(|v| v < *first_fixed);
    WEBPACK_4_USERS.iter().any(is_older).then_some(LEGACY_OPENSSL)
}

/// Returns the port that the server listens on: `$PORT`, unless its entry file has a fixed number. Warns if
/// the server is not reachable from outside its container.
pub(super) fn listen_port(package: &Package, command: &str, report: &mut Report) -> u16 {
    let commands = scripts::expand(package, command);
    let sources = scripts::words(&commands).take(MAX_WORDS).flat_map(|word| {
        let path = word.trim_start_matches("./");
        let stem = path.trim_end_matches(".js");
        let source = stem.split_once('/').map_or(stem, |(_, rest)| rest);
        [path.to_owned(), format!("{stem}.js"), format!("src/{source}.ts")]
    });
    let Some(path) = sources.into_iter().find(|path| package.tree.text(path).contains(".listen(")) else {
        return PORT;
    };
    let code = package.tree.code(&path);
    let call = code.split_once(".listen(").map_or("", |(_, rest)| rest);
    let arguments = call.split([')', '(']).next().unwrap_or_default();
    let defaults_to_loopback =
        package.has_package("fastify") || package.has_package("@nestjs/platform-fastify");
    let names_host = ["host", "0.0.0.0", "::", "HOST", "..."].iter().any(|word| code.contains(word));
    if ["127.0.0.1", "localhost"].iter().any(|host| arguments.contains(host) && !arguments.contains("env"))
        || (defaults_to_loopback
            && !names_host
            && arguments.contains(|c: char| c == '{' || c.is_ascii_digit()))
    {
        report.warn(format!(
            "{path} listens on localhost only, where no request can reach it; pass the host \"0.0.0.0\" to `listen`"
        ));
    }
    let first_argument = arguments.split(',').next().unwrap_or_default().trim_matches(['{', '}', ' ', '\n']);
    let value = first_argument.trim_start_matches("port:").trim();
    let constant =
        || code.split_once(&format!("const {value} = "))?.1.split([';', '\n']).next()?.parse().ok();
    let is_only_port = !code.contains("env.PORT") && code.matches(".listen(").count() == 1;
    match value.parse().ok().or_else(constant).filter(|port| *port != 0 && is_only_port) {
        Some(port) => {
            report.decide("port", u16::to_string(&port), format!("`listen` in {path}"));
            port
        }
        None => PORT,
    }
}
