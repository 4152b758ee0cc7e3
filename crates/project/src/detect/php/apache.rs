//! Decides what serves a PHP project, and configures Apache for it.

use super::frameworks::Framework;
use crate::detect::writer::{DockerfileWriter, is_safe_path};
use crate::detect::{DetectInput, ProjectError, Report, Tree, no_start_command_error, procfile};
use crate::file::Language;

pub(super) const PROJECT_DIR: &str = "/var/www/html";
pub(super) const START: &str = "apache2-foreground";
/// Document roots in order of preference. The empty one is the project itself.
const ROOTS: [&str; 8] = ["public", "web", "www", "htdocs", "", "public_html", "webroot", "html"];
/// Paths that are not served if the project itself is the document root.
const PRIVATE_PATHS: [&str; 4] = [
    r"/\.(?!well-known/)",
    r"^/(temps\.toml|composer\.(json|lock|phar)|auth\.json|package(-lock)?\.json|Procfile|(docker-)?compose\.ya?ml)(/|$)",
    r"^/vendor/(composer|bin)/",
    r"\.(sqlite3?|db|sql|log|ini|env)$",
];

pub(super) enum Launch<'a> {
    /// nginx serves what the build writes to `[build] output`.
    Site,
    Server(Server<'a>),
}

pub(super) struct Server<'a> {
    root: &'a str,
    has_fallback: bool,
    /// The start command, if it is more than [`START`].
    pub(super) command: Option<String>,
}

/// What a Procfile's `web` entry asks for.
#[derive(Default)]
struct WebEntry<'a> {
    root: Option<&'a str>,
    command: Option<String>,
    /// Whether it names a server that sends unknown paths to `index.php`.
    has_router: bool,
}

pub(super) fn resolve<'a>(
    framework: &Framework,
    input: DetectInput<'a>,
    report: &mut Report,
) -> Result<Launch<'a>, ProjectError> {
    let (tree, steps) = (input.tree, input.steps());
    let output = steps.output.as_deref().map(|directory| if directory == "." { "" } else { directory });
    if let Some(directory) = output.filter(|directory| !has_index(tree, directory)) {
        if steps.command.is_some() && !input.has_commands() {
            return Ok(Launch::Site);
        }
        return Err(ProjectError::new(format!(
            "`output` in [build] names {directory}/, which has no index.php"
        ))
        .help("name the document root; or, for a static site, set the `command` in [build] that writes it"));
    }
    let entry = procfile::web_command(tree).map(|line| read_web_entry(line, report)).unwrap_or_default();
    if input.web_command().is_some_and(|line| line.contains("heroku-php-")) {
        report.warn("`command` in temps.toml starts Heroku's server, which is not in the image; remove it, and Apache serves the project");
    }
    let usual = framework.root.into_iter().chain(ROOTS).find(|root| has_index(tree, root));
    let in_procfile =
        entry.root.filter(|root| has_index(tree, root) || (!root.is_empty() && tree.has_directory(root)));
    let has_php_pages = || {
        tree.has_file("index.html")
            && tree.paths().any(|path| !path.contains('/') && path.rsplit('.').next() == Some("php"))
    };
    let (root, reason) = match (output, in_procfile, usual) {
        (Some(root), ..) => (root, "[build] in temps.toml"),
        (_, Some(root), _) => (root, "`web` in Procfile"),
        (_, _, Some(root)) => (root, "it has index.php"),
        _ if input.has_commands() || entry.command.is_some() || has_php_pages() => ("", "the default"),
        _ => {
            return Err(no_start_command_error(Language::Php, "public/index.php, web/index.php, index.php")
                .help("if index.php is in another directory, name it instead: `output = \"…\"` in [build]"));
        }
    };
    match &entry.command {
        _ if input.has_commands() => {
            report.decide("start", "the commands in temps.toml", "[processes] in temps.toml")
        }
        Some(command) => report.decide("start", command, "`web` in Procfile"),
        None => report.decide(
            "start",
            format!("Apache serves {}", if root.is_empty() { "." } else { root }),
            reason,
        ),
    }
    let has_rewrites = tree.text(format!("{root}/.htaccess").trim_start_matches('/')).contains("RewriteRule");
    let has_fallback = has_index(tree, root)
        && !has_rewrites
        && (framework.has_router || entry.has_router || !root.is_empty());
    Ok(Launch::Server(Server { root, has_fallback, command: entry.command }))
}

fn has_index(tree: &Tree, directory: &str) -> bool {
    tree.has_file(format!("{directory}/index.php").trim_start_matches('/'))
}

/// Replaces Heroku's servers and development servers with Apache, and keeps the commands before them.
fn read_web_entry<'a>(line: &'a str, report: &mut Report) -> WebEntry<'a> {
    let (before, last) = line.split_at(line.rfind(['&', ';']).map_or(0, |index| index + 1));
    let words: Vec<&str> = last.split_whitespace().map(|word| word.trim_matches(['"', '\''])).collect();
    let value_of = |option| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
    let has_router_script =
        words.last().is_some_and(|word| word.contains(".php") && !word.ends_with("index.php"));
    let (root, has_router) = if let Some(index) = words.iter().position(|word| word.contains("heroku-php-")) {
        if words[index..].iter().any(|word| word.starts_with('-')) {
            report.warn("the server options in the Procfile are not used; put rewrite rules and PHP settings into .htaccess");
        }
        let is_directory = |pair: &&[&str]| !pair[0].starts_with('-') && !pair[1].starts_with('-');
        (
            Some(words[index..].windows(2).rfind(is_directory).map_or("", |pair| pair[1])),
            words[index].contains("nginx"),
        )
    } else if value_of("-S").is_some() && !has_router_script {
        let script_dir = words.last().and_then(|word| word.strip_suffix("/index.php"));
        (Some(value_of("-t").or(script_dir).unwrap_or_default()), true)
    } else if ["artisan serve", "spark serve", "yii serve", "symfony serve", "cake server"]
        .iter()
        .any(|server| last.contains(server))
    {
        (None, true)
    } else if line.contains("heroku-php-") {
        report.warn("the Procfile's `web` entry needs Heroku's server, so Apache is started instead");
        return WebEntry::default();
    } else {
        if value_of("-S").is_some() {
            report.warn("the Procfile starts PHP's development server with a router script; move the routes to index.php or .htaccess, and remove the `web` entry");
        }
        return WebEntry { command: Some(line.to_owned()), ..WebEntry::default() };
    };
    let root = root
        .map(|root| root.trim_start_matches("./").trim_matches('/'))
        .map(|root| if root == "." { "" } else { root });
    WebEntry {
        root: root.filter(|root| root.is_empty() || is_safe_path(root)),
        command: (!before.is_empty()).then(|| format!("{before} exec {START}")),
        has_router,
    }
}

impl Server<'_> {
    pub(super) fn add_config(&self, out: &mut DockerfileWriter) {
        let root = format!("{PROJECT_DIR}/{}", self.root).trim_end_matches('/').to_owned();
        // Apache reads `$PORT` at startup and needs no privileges to bind it.
        out.line(format!(
            "RUN a2enmod rewrite headers && sed -i 's/^Listen 80$/Listen ${{PORT}}/' /etc/apache2/ports.conf \
             && sed -i 's/:80>/:${{PORT}}>/; s,{PROJECT_DIR},{root},' /etc/apache2/sites-available/000-default.conf \
             && mv \"$PHP_INI_DIR/php.ini-production\" \"$PHP_INI_DIR/php.ini\""
        ));
        // The proxy terminates TLS. Without this, applications would link to their assets with `http:`.
        let mut lines = vec!["SetEnvIf X-Forwarded-Proto ^https$ HTTPS=on".to_owned()];
        if self.has_fallback {
            lines.extend([
                format!("<Directory {root}>"),
                "FallbackResource /index.php".to_owned(),
                "</Directory>".to_owned(),
            ]);
        }
        if self.root.is_empty() {
            lines.extend(PRIVATE_PATHS.map(|pattern| format!("RedirectMatch 404 \"{pattern}\"")));
        }
        out.line(format!(
            "RUN printf '%s\\n' '{}' > /etc/apache2/conf-enabled/temps.conf",
            lines.join("' '")
        ));
    }
}
