//! PHP: Laravel, Symfony, WordPress, or pages in a directory, answered by Apache.

use std::collections::BTreeSet;

use serde_json::Value;

use super::version::in_range;
use super::write::Script;
use super::{Detected, PORT, Tree, Unclear, Wanted, node, procfile};
use crate::file::Language;

/// The version where the project names none.
const USUAL: &str = "8.4";
/// The version of Node that makes pages, where there are any.
const NODE: &str = "24";
/// Extensions that the image lacks, and the packages with what they are built from.
const EXTENSIONS: [(&str, &str); 19] = [
    ("bcmath", ""),
    ("calendar", ""),
    ("exif", ""),
    ("gd", "libfreetype-dev libjpeg-dev libpng-dev libwebp-dev"),
    ("gettext", ""),
    ("gmp", "libgmp-dev"),
    ("intl", "libicu-dev"),
    ("ldap", "libldap-dev"),
    ("mysqli", ""),
    ("opcache", ""),
    ("pcntl", ""),
    ("pdo_mysql", ""),
    ("pdo_pgsql", "libpq-dev"),
    ("pgsql", "libpq-dev"),
    ("soap", "libxml2-dev"),
    ("sockets", ""),
    ("sysvsem", ""),
    ("xsl", "libxslt1-dev"),
    ("zip", "libzip-dev"),
];
/// Those that come from PECL.
const PECL: [&str; 4] = ["apcu", "mongodb", "redis", "xdebug"];

/// What kind of project it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Laravel,
    Symfony,
    WordPress,
    Plain,
}

impl Kind {
    fn of(tree: &Tree) -> Self {
        match () {
            () if tree.has("artisan") => Kind::Laravel,
            () if tree.has("bin/console") && tree.has("public/index.php") => Kind::Symfony,
            () if tree.has("wp-settings.php") || tree.has("wp-load.php") => Kind::WordPress,
            () => Kind::Plain,
        }
    }

    fn word(self) -> &'static str {
        match self {
            Kind::Laravel => "Laravel",
            Kind::Symfony => "Symfony",
            Kind::WordPress => "WordPress",
            Kind::Plain => "Apache",
        }
    }

    /// Extensions that it needs without saying so.
    fn extensions(self) -> &'static [&'static str] {
        match self {
            Kind::Laravel => &["bcmath", "opcache", "pcntl", "pdo_mysql", "pdo_pgsql"],
            Kind::Symfony => &["intl", "opcache", "pdo_mysql", "pdo_pgsql"],
            Kind::WordPress => &["exif", "gd", "intl", "mysqli", "opcache", "zip"],
            Kind::Plain => &["mysqli", "opcache", "pdo_mysql"],
        }
    }
}

pub(super) fn detect(wanted: Wanted<'_>) -> Result<Detected, Unclear> {
    let tree = wanted.tree;
    if !tree.has("composer.json") && !tree.has("index.php") {
        return Err(Unclear::new(
            "a PHP project has a composer.json or an index.php at the top of its directory, and there is neither",
        ));
    }
    let text = tree.text("composer.json").trim_start_matches('\u{feff}');
    let composer: Value = match text {
        "" => Value::Null,
        text => serde_json::from_str(text)
            .map_err(|e| Unclear::new(format!("composer.json cannot be read: {e}")))?,
    };
    let root =
        ["public", "web", "www", "htdocs"].into_iter().find(|root| tree.has(&format!("{root}/index.php")));
    if root.is_none() && !tree.has("index.php") && !wanted.has_commands {
        return Err(super::no_start(Language::Php, "public/index.php, web/index.php, index.php"));
    }
    let kind = Kind::of(tree);
    let mut notes = Vec::new();
    let range = composer["require"]["php"].as_str();
    // Of Composer's `^8.2` any later 8 will do.
    let range = range.map(|range| range.replace('^', ">="));
    let version = range.and_then(|range| in_range(&range, USUAL, 2)).unwrap_or_else(|| USUAL.to_owned());
    if tree.has("composer.json") && !tree.has("composer.lock") {
        notes.push(
            "there is no composer.lock: each build takes the newest packages that fit; add it to get the same versions in every build"
                .to_owned(),
        );
    }
    if kind == Kind::Laravel {
        notes.push(
            "Laravel needs APP_KEY to start; make one with `php artisan key:generate --show`, and set it with `temps env set`"
                .to_owned(),
        );
    }
    if kind == Kind::WordPress {
        notes.push(
            "WordPress keeps uploads in wp-content/uploads; to keep them, make that a volume: [volumes] uploads = \"/var/www/html/wp-content/uploads\""
                .to_owned(),
        );
    }
    notes.extend(procfile::note(tree));
    let sign = if tree.has("composer.json") { "composer.json" } else { "index.php" };
    let seen = format!("{sign}, PHP {version}, {}", kind.word());
    let extensions = extensions(&composer, kind);
    Ok(Detected {
        language: Language::Php,
        dockerfile: dockerfile(tree, (&seen, &version), (kind, root), &extensions, wanted),
        seen,
        port: PORT,
        port_is_fixed: false,
        left_out: [
            "**/.env",
            "**/.env.local",
            "vendor",
            "**/node_modules",
            "storage/logs/*",
            "var/cache",
            "var/log",
        ]
        .map(str::to_owned)
        .into(),
        notes,
    })
}

/// Names of the extensions to add: what the project and its kind need, of those that are known.
fn extensions(composer: &Value, kind: Kind) -> BTreeSet<&'static str> {
    let required = composer["require"].as_object();
    let named = required.into_iter().flat_map(|all| all.keys()).filter_map(|name| name.strip_prefix("ext-"));
    let known = EXTENSIONS.iter().map(|(name, _)| *name).chain(PECL);
    let known: Vec<&str> = known.collect();
    let named = named.filter_map(|name| known.iter().copied().find(|known| *known == name.replace('-', "_")));
    named.chain(kind.extensions().iter().copied()).collect()
}

fn dockerfile(
    tree: &Tree,
    (seen, version): (&str, &str),
    (kind, root): (Kind, Option<&str>),
    extensions: &BTreeSet<&str>,
    wanted: Wanted<'_>,
) -> String {
    let mut out = Script::new(seen, wanted.options);
    let with_pages = tree.has("package.json") && tree.text("package.json").contains("\"build\"");
    if with_pages {
        out.from(&format!("node:{NODE}"), Some("pages")).line("WORKDIR /app").line("COPY . .");
        let install = if tree.has("package-lock.json") { "npm ci" } else { "npm install" };
        let install = node::with_dev_dependencies(&out, install);
        out.cached(&["/root/.npm"], install).step("npm run build");
    }
    out.from(&format!("php:{version}-apache"), None).line("WORKDIR /var/www/html");
    let packages: BTreeSet<&str> = EXTENSIONS
        .iter()
        .filter(|(name, _)| extensions.contains(name))
        .flat_map(|(_, packages)| packages.split_whitespace())
        .chain(tree.has("composer.json").then_some(["git", "unzip"]).into_iter().flatten())
        .collect();
    if !packages.is_empty() {
        let packages = packages.into_iter().collect::<Vec<_>>().join(" ");
        out.line(format!(
            "RUN apt-get update && apt-get install -y --no-install-recommends {packages} && rm -rf /var/lib/apt/lists/*"
        ));
    }
    if extensions.contains("gd") {
        out.line("RUN docker-php-ext-configure gd --with-freetype --with-jpeg --with-webp");
    }
    let (pecl, built): (Vec<&str>, Vec<&str>) = extensions.iter().partition(|name| PECL.contains(name));
    if !built.is_empty() {
        out.line(format!("RUN docker-php-ext-install -j\"$(nproc)\" {}", built.join(" ")));
    }
    if !pecl.is_empty() {
        let all = pecl.join(" ");
        out.line(format!("RUN pecl install {all} && docker-php-ext-enable {all}"));
    }
    // Apache reads the port when it starts, and needs no rights for it.
    let place = root.map_or_else(|| "/var/www/html".to_owned(), |root| format!("/var/www/html/{root}"));
    out.line(format!(
        "RUN a2enmod rewrite && sed -i 's/^Listen 80$/Listen ${{PORT}}/' /etc/apache2/ports.conf && sed -i 's/:80>/:${{PORT}}>/; s,/var/www/html,{place},' /etc/apache2/sites-available/000-default.conf && mv \"$PHP_INI_DIR/php.ini-production\" \"$PHP_INI_DIR/php.ini\""
    ));
    if tree.has("composer.json") {
        out.line("COPY --from=composer:2 /usr/bin/composer /usr/bin/composer")
            .copy(&tree.present(&["composer.json", "composer.lock"]), "./")
            .cached(
                &["/root/.composer/cache"],
                "composer install --no-dev --no-interaction --no-scripts --no-autoloader",
            );
    }
    out.line("COPY . .");
    if with_pages {
        let built = root.unwrap_or("public");
        out.line(format!("COPY --from=pages /app/{built} ./{built}"));
    }
    if tree.has("composer.json") {
        out.step("composer dump-autoload --no-dev --optimize");
    }
    let writable = match kind {
        Kind::Laravel => "storage bootstrap/cache",
        Kind::Symfony => "var",
        Kind::WordPress => "wp-content",
        Kind::Plain => "",
    };
    if !writable.is_empty() {
        out.line(format!("RUN mkdir -p {writable} && chown -R www-data:www-data {writable}"));
    }
    let port = PORT.to_string();
    let mut env = vec![("PORT", port.as_str())];
    match kind {
        Kind::Laravel => env.extend([("APP_ENV", "production"), ("LOG_CHANNEL", "stderr")]),
        Kind::Symfony => env.push(("APP_ENV", "prod")),
        Kind::WordPress | Kind::Plain => {}
    }
    out.env(&env).own("www-data", "", wanted.volumes).line("USER www-data").expose();
    // Lines for other platforms name programs of theirs.
    match procfile::web(tree).filter(|line| !line.contains("heroku-php")) {
        Some(line) => out.shell(line),
        None => out.command(&["apache2-foreground"]),
    };
    out.text()
}
