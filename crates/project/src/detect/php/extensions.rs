//! The PHP extensions that a project needs, and the instructions that install them.

use std::collections::BTreeSet;

use super::composer::Composer;
use super::frameworks::Framework;
use super::runtime::{allows, is_older};
use crate::detect::writer::DockerfileWriter;
use crate::detect::{DetectInput, ProjectError, Report, Tree};

/// The extensions that every official image has.
const BUILT_IN: &str = "core ctype curl date dom fileinfo filter hash iconv json libxml mbstring mysqlnd openssl pcre pdo pdo_sqlite \
     phar posix random readline reflection session simplexml sodium spl sqlite3 standard tokenizer uri xml xmlreader xmlwriter zlib";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// PHP's own source code.
    Php,
    Pecl,
}

/// The extensions that can be installed, and the Debian packages that they need. The names are valid in
/// Debian 10 to 13.
const INSTALLABLE: [(&str, Source, &str); 35] = [
    ("amqp", Source::Pecl, "librabbitmq-dev"),
    ("apcu", Source::Pecl, ""),
    ("bcmath", Source::Php, ""),
    ("bz2", Source::Php, "libbz2-dev"),
    ("calendar", Source::Php, ""),
    ("exif", Source::Php, ""),
    ("ffi", Source::Php, "libffi-dev"),
    ("ftp", Source::Php, "libssl-dev"),
    ("gd", Source::Php, "libfreetype6-dev libjpeg-dev libpng-dev libwebp-dev"),
    ("gettext", Source::Php, ""),
    ("gmp", Source::Php, "libgmp-dev"),
    ("igbinary", Source::Pecl, ""),
    ("imagick", Source::Pecl, "libmagickwand-dev"),
    ("intl", Source::Php, "libicu-dev"),
    ("ldap", Source::Php, "libldap2-dev"),
    ("memcached", Source::Pecl, "libmemcached-dev libssl-dev zlib1g-dev"),
    ("mongodb", Source::Pecl, "libssl-dev"),
    ("mysqli", Source::Php, ""),
    ("opcache", Source::Php, ""),
    ("pcntl", Source::Php, ""),
    ("pdo_mysql", Source::Php, ""),
    ("pdo_pgsql", Source::Php, "libpq-dev"),
    ("pgsql", Source::Php, "libpq-dev"),
    ("redis", Source::Pecl, ""),
    ("shmop", Source::Php, ""),
    ("soap", Source::Php, "libxml2-dev"),
    ("sockets", Source::Php, ""),
    ("sysvmsg", Source::Php, ""),
    ("sysvsem", Source::Php, ""),
    ("sysvshm", Source::Php, ""),
    ("tidy", Source::Php, "libtidy-dev"),
    ("xdebug", Source::Pecl, ""),
    ("xsl", Source::Php, "libxslt1-dev"),
    ("yaml", Source::Pecl, "libyaml-dev"),
    ("zip", Source::Php, "libzip-dev"),
];
/// Text in source files that shows the use of an extension, for projects that do not declare it.
const USES: [(&str, &str); 4] =
    [("pgsql:", "pdo_pgsql"), ("pg_connect(", "pgsql"), ("imagecreate", "gd"), ("ZipArchive", "zip")];
/// Maximum number of source files that are searched for [`USES`].
const MAX_SOURCE_FILES: usize = 300;

pub(super) struct Extensions {
    names: BTreeSet<&'static str>,
    /// Whether a package needs version 1 of the MongoDB extension.
    needs_old_mongodb: bool,
}

pub(super) fn required(
    composer: &Composer<'_>,
    framework: &Framework,
    version: &str,
    input: DetectInput<'_>,
    report: &mut Report,
) -> Result<Extensions, ProjectError> {
    let mut names: BTreeSet<&str> =
        framework.extensions.iter().copied().chain(["opcache"]).chain(used_in_sources(input.tree)).collect();
    let provided: BTreeSet<&str> =
        composer.entries("provide").chain(composer.entries("replace")).map(|(_, name, _)| name).collect();
    let (mut needs_old_mongodb, mut unknown) = (false, BTreeSet::new());
    for (owner, package, constraint) in composer.entries("require") {
        let Some(name) = package.strip_prefix("ext-") else { continue };
        let name = name.to_ascii_lowercase().trim_start_matches("zend-").replace('-', "_");
        needs_old_mongodb |= name == "mongodb" && !allows(constraint, "2");
        if let Some((known, ..)) = INSTALLABLE.iter().find(|(known, ..)| *known == name) {
            names.insert(known);
        } else if !BUILT_IN.split(' ').any(|known| known == name) && !provided.contains(package) {
            if composer.platform(package).is_none() && input.steps().install.is_none() {
                return Err(ProjectError::new(format!("{owner} requires the PHP extension {name}, which Temps cannot install"))
                    .help("add a Dockerfile that installs it")
                    .help(format!("if the application runs without it, set `install = \"composer install --no-dev --ignore-platform-req={package}\"` in [build]")));
            }
            unknown.insert(name);
        }
    }
    if !unknown.is_empty() {
        report.warn(format!(
            "Temps cannot install these PHP extensions: {}; if the application needs them, add a Dockerfile",
            Vec::from_iter(unknown).join(", ")
        ));
    }
    // These are part of the image in some versions, and installing them there fails.
    names.retain(|name| match *name {
        "opcache" => is_older(version, "8.5"),
        "ftp" => !is_older(version, "8.2"),
        _ => true,
    });
    report.decide(
        "libraries",
        Vec::from_iter(names.iter().copied()).join(" "),
        "the PHP extensions that the project and its packages use",
    );
    Ok(Extensions { names, needs_old_mongodb })
}

fn used_in_sources(tree: &Tree) -> impl Iterator<Item = &'static str> {
    let sources =
        tree.paths().filter(|path| path.rsplit('.').next() == Some("php") && !path.starts_with("vendor/"));
    sources.take(MAX_SOURCE_FILES).flat_map(|path| {
        USES.iter().filter(|(text, _)| tree.text(path).contains(text)).map(|(_, name)| *name)
    })
}

impl Extensions {
    fn rows(&self) -> impl Iterator<Item = (&'static str, Source, &'static str)> {
        INSTALLABLE.into_iter().filter(|(name, ..)| self.names.contains(name))
    }

    pub(super) fn debian_packages(&self) -> impl Iterator<Item = &'static str> {
        self.rows().flat_map(|(.., packages)| packages.split_whitespace())
    }

    pub(super) fn add_install(&self, out: &mut DockerfileWriter, version: &str) {
        let from = |wanted| {
            self.rows()
                .filter(|(_, source, _)| *source == wanted)
                .map(|(name, ..)| name)
                .collect::<Vec<_>>()
                .join(" ")
        };
        if self.names.contains("gd") {
            let suffix = if is_older(version, "7.4") { "-dir=/usr" } else { "" };
            out.line(format!("RUN docker-php-ext-configure gd --with-freetype{suffix} --with-jpeg{suffix} --with-webp{suffix}"));
        }
        out.line(format!("RUN docker-php-ext-install -j\"$(nproc)\" {}", from(Source::Php)));
        let names = from(Source::Pecl);
        if !names.is_empty() {
            let mongodb = match (is_older(version, "8.1"), self.needs_old_mongodb) {
                (true, _) => "mongodb-1.20.1",
                (false, true) => "mongodb-1.21.0",
                (false, false) => "mongodb",
            };
            out.line(format!(
                "RUN pecl install {} && docker-php-ext-enable {names}",
                names.replace("mongodb", mongodb)
            ));
        }
    }
}
