//! The table of PHP frameworks.

use super::composer::Composer;
use crate::bundle::PathKind;
use crate::detect::sign::Sign::{self, Any, File, Package};
use crate::detect::sign::evidence;
use crate::detect::{DetectInput, Report, Tree};

/// How the `post-install-cmd` script of `composer.json` is treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InstallScript {
    Required,
    /// The script may need a database or development packages, so the build reports a failure and continues.
    Optional,
    /// The script would cache a configuration that lacks the variables.
    Skipped,
}

pub(super) struct Framework {
    pub(super) name: &'static str,
    signs: &'static [Sign],
    /// The document root, if it is not one of the usual ones.
    pub(super) root: Option<&'static str>,
    /// Whether `index.php` handles the paths that match no file.
    pub(super) has_router: bool,
    /// The extensions that it needs but does not declare.
    pub(super) extensions: &'static [&'static str],
    /// Variables for building and running.
    pub(super) variables: &'static [(&'static str, &'static str)],
    /// Directories that it writes to and does not create.
    pub(super) directories: &'static str,
    /// A command that prepares the files before the application first runs.
    pub(super) prepare: Option<&'static str>,
    pub(super) install_script: InstallScript,
    /// Build commands, each of which runs if its signs are present.
    pub(super) build: &'static [(&'static [Sign], &'static str)],
    pub(super) excludes: &'static [&'static str],
    /// Advice, and the text in `temps.toml` that makes it unnecessary.
    advice: Option<(&'static str, &'static str)>,
}

const PLAIN: Framework = Framework {
    name: "Apache",
    signs: &[],
    root: None,
    has_router: false,
    extensions: &["mysqli", "pdo_mysql"],
    variables: &[],
    directories: "",
    prepare: None,
    install_script: InstallScript::Optional,
    build: &[],
    excludes: &[],
    advice: None,
};

const ROUTED: Framework = Framework {
    has_router: true,
    extensions: &["intl", "mysqli", "pdo_mysql", "pdo_pgsql", "pgsql"],
    ..PLAIN
};

/// The first row that matches is used.
static FRAMEWORKS: [Framework; 8] = [
    Framework {
        name: "Laravel",
        signs: &[File("artisan"), File("bootstrap/app.php")],
        extensions: &["bcmath", "pcntl", "pdo_mysql", "pdo_pgsql"],
        variables: &[("APP_ENV", "production"), ("LOG_CHANNEL", "stderr")],
        directories: "bootstrap/cache storage/app/public storage/framework/cache storage/framework/sessions storage/framework/views storage/logs",
        prepare: Some(
            "[ ! -d public ] || [ -e public/storage ] || ln -sfn ../storage/app/public public/storage",
        ),
        install_script: InstallScript::Skipped,
        // These describe a developer's machine: its Vite server, its paths and its development packages.
        excludes: &["public/hot", "bootstrap/cache/*.php"],
        ..ROUTED
    },
    Framework {
        name: "Symfony",
        signs: &[File("bin/console"), File("public/index.php")],
        extensions: &["intl", "pdo_mysql", "pdo_pgsql"],
        variables: &[("APP_ENV", "prod")],
        directories: "var",
        // Symfony does not boot without one of these files.
        prepare: Some("[ -e .env ] || [ -e .env.dist ] || touch .env"),
        install_script: InstallScript::Required,
        build: &[
            (&[Package("symfonycasts/tailwind-bundle")], "php bin/console tailwind:build --minify"),
            (&[Package("symfonycasts/sass-bundle")], "php bin/console sass:build"),
            (
                &[Package("symfony/asset-mapper"), File("importmap.php")],
                "php bin/console importmap:install && php bin/console asset-map:compile",
            ),
        ],
        ..ROUTED
    },
    Framework {
        name: "WordPress",
        signs: &[Any(&[File("wp-settings.php"), File("wp-load.php")])],
        extensions: &["exif", "gd", "intl", "mysqli", "zip"],
        directories: "wp-content",
        advice: Some((
            "WordPress stores uploads in wp-content/uploads; to persist them, add `uploads = \"/var/www/html/wp-content/uploads\"` under [volumes] in temps.toml",
            "wp-content",
        )),
        ..ROUTED
    },
    Framework {
        name: "CakePHP",
        signs: &[Package("cakephp/cakephp")],
        root: Some("webroot"),
        directories: "logs tmp",
        ..ROUTED
    },
    Framework {
        name: "CodeIgniter",
        signs: &[Any(&[
            Package("codeigniter4/framework"),
            File("app/Config/Paths.php"),
            File("system/core/CodeIgniter.php"),
        ])],
        variables: &[("CI_ENVIRONMENT", "production"), ("CI_ENV", "production")],
        directories: "writable/cache writable/logs writable/session",
        ..ROUTED
    },
    Framework { name: "Yii", signs: &[Package("yiisoft/yii2")], directories: "runtime web/assets", ..ROUTED },
    Framework { name: "Slim", signs: &[Package("slim/slim")], has_router: true, ..PLAIN },
    PLAIN,
];

pub(super) fn find(composer: &Composer<'_>, report: &mut Report) -> &'static Framework {
    let (row, reason) = FRAMEWORKS
        .iter()
        .find_map(|row| Some((row, evidence(row.signs, composer)?)))
        .expect("the last row has no signs");
    if !reason.is_empty() {
        report.decide("framework", row.name, reason);
    }
    row
}

impl Framework {
    /// Returns whether `.env` holds the project's defaults, as opposed to a developer's secrets.
    pub(super) fn commits_dotenv(&self, tree: &Tree) -> bool {
        self.name == "Symfony" && !tree.matches_gitignore(".env", PathKind::Other)
    }

    /// Gives the framework's advice, and chooses the health check's path.
    pub(super) fn review(&self, input: DetectInput<'_>, report: &mut Report) {
        let tree = input.tree;
        if let Some((advice, _)) =
            self.advice.filter(|(_, setting)| !tree.code("temps.toml").contains(setting))
        {
            report.warn(advice);
        }
        // Packages can add pages too, so only an application without any web routes is known to have none at `/`.
        let bootstrap = tree.code("bootstrap/app.php");
        if bootstrap.contains("health: '/up'") && !bootstrap.contains("web:") && !bootstrap.contains("then:")
        {
            report.use_health_path("/up", "bootstrap/app.php has no web routes");
        }
    }
}
