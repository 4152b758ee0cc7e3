//! Tests for PHP projects.

use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};

type Files<'a> = &'a [(&'a str, &'a str)];

const INDEX: (&str, &str) = ("index.php", "");
const PUBLIC: [(&str, &str); 2] = [("composer.json", "{}"), ("public/index.php", "")];

#[test]
fn builds_laravel_assets_after_composer() {
    let files = [
        ("composer.json", r#"{"require":{"php":"^8.2","ext-redis":"*","ext-zip":"*","ext-json":"*"}}"#),
        ("artisan", ""),
        ("bootstrap/app.php", ""),
        ("public/index.php", ""),
        ("package.json", r#"{"scripts":{"build":"vite build"}}"#),
        ("pnpm-lock.yaml", ""),
    ];
    let project = detect_from_files(&files);
    assert_eq!(project.summary, "composer.json, PHP 8.4, Laravel");
    let body = dockerfile_body(&files);
    let mut rest = body.as_str();
    for text in [
        "FROM php:8.4-apache",
        "docker-php-ext-install -j\"$(nproc)\" bcmath opcache pcntl pdo_mysql pdo_pgsql zip\n",
        "RUN pecl install redis && docker-php-ext-enable redis\n",
        "composer install",
        "RUN mkdir -p bootstrap/cache storage/",
        "composer dump-autoload",
        "pnpm install --frozen-lockfile\nARG TEMPS_PUBLIC_VARIABLES\nRUN eval \"$TEMPS_PUBLIC_VARIABLES\"; pnpm run build\n",
        "s,/var/www/html,/var/www/html/public,",
        "--chown=www-data:www-data",
        "USER www-data\nEXPOSE 8080\nCMD [\"apache2-foreground\"]\n",
    ] {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("{text} is missing or too early in {body}")).1;
    }
}

#[test]
fn symfony_gets_its_defaults_scripts_and_assets() {
    let json = r#"{"require":{"php":">=8.1","symfony/asset-mapper":"*"},"scripts":{"post-install-cmd":["@auto-scripts"]}}"#;
    let files = [("composer.json", json), ("bin/console", ""), PUBLIC[1], ("importmap.php", "")];
    let project = detect_from_files(&files);
    assert_eq!(project.summary, "composer.json, PHP 8.4, Symfony");
    assert!(
        project.dockerfile.contains("post-install-cmd\n") && project.dockerfile.contains("asset-map:compile")
    );
    assert!(project.excludes.contains(&"!.env".to_owned()));
    for pattern in ["/.env", "**/.env", "*.env*"] {
        let private = detect_from_files(&[&files[..], &[(".gitignore", pattern)]].concat());
        assert!(!private.excludes.contains(&"!.env".to_owned()), "{pattern}");
    }
}

#[test]
fn chooses_version() {
    for (required, platform, locked, version) in [
        ("^7.4", "", "*", "7.4"),
        ("^7.4|^8.0", "7.4.0", "*", "8.4"),
        ("~8.1.0 || ~8.3.0", "", "*", "8.3"),
        ("^7.3 || ^8.0", "", "*", "8.4"),
        ("~8.2.0", "", "*", "8.2"),
        ("8.3.12", "", "*", "8.3.12"),
        ("^8.1", "8.1.2", "*", "8.1"),
        ("^8.1", "", ">=7.1 <8.3", "8.2"),
        (">= 8.1", "", "8.1 - 8.3", "8.3"),
        ("^8.1", "", "~8.1.0 || ~8.2.0", "8.2"),
        ("^8.1", "", ">=8.4.1", "8.4"),
        ("^8.1", "", "^8.5", "8.5"),
    ] {
        let json =
            format!(r#"{{"require":{{"php":"{required}"}},"config":{{"platform":{{"php":"{platform}"}}}}}}"#);
        let lock = format!(r#"{{"packages":[{{"name":"a/b","require":{{"php":"{locked}"}}}}]}}"#);
        let files = [INDEX, ("composer.json", &json), ("composer.lock", &lock)];
        assert_eq!(decision(&files, "runtime"), format!("PHP {version}"), "{json} {lock}");
        assert_eq!(decision(&files, "libraries").contains("opcache"), version != "8.5");
    }
}

#[test]
fn finds_the_document_root() {
    let cases: [(Files<'_>, &str, bool); 9] = [
        (&[INDEX], "Apache serves .", false),
        (&[INDEX, ("wp-settings.php", "")], "Apache serves .", true),
        (&PUBLIC, "Apache serves public", true),
        (
            &[PUBLIC[0], PUBLIC[1], ("public/.htaccess", "RewriteRule ^ index.php")],
            "Apache serves public",
            false,
        ),
        (
            &[INDEX, ("webroot/index.php", ""), ("composer.json", r#"{"require":{"cakephp/cakephp":"5"}}"#)],
            "Apache serves webroot",
            true,
        ),
        (
            &[
                INDEX,
                ("site/index.php", ""),
                ("Procfile", "web: vendor/bin/heroku-php-nginx -C a.conf site/"),
            ],
            "Apache serves site",
            true,
        ),
        (&[INDEX, ("Procfile", "web: php -S 0.0.0.0:$PORT")], "Apache serves .", true),
        (
            &[INDEX, ("Procfile", "web: php migrate.php && heroku-php-apache2")],
            "php migrate.php && exec apache2-foreground",
            false,
        ),
        (
            &[INDEX, ("site/index.php", ""), ("temps.toml", "[build]\noutput = 'site'")],
            "Apache serves site",
            true,
        ),
    ];
    for (files, start, has_fallback) in cases {
        assert_eq!(decision(files, "start"), start);
        assert_eq!(dockerfile_body(files).contains("FallbackResource"), has_fallback, "{files:?}");
    }
    assert_eq!(
        detect_from_files(&[INDEX, ("artisans.php", ""), ("sparkline.js", "")]).summary,
        "index.php, PHP 8.4, Apache"
    );
    assert_eq!(detect_from_files(&[INDEX, ("wp-settings.php", "")]).summary, "index.php, PHP 8.4, WordPress");
}

#[test]
fn adapts_the_build() {
    let mix = [
        ("webpack.mix.js", ""),
        ("package.json", r#"{"scripts":{"production":"mix --production"}}"#),
        ("resources/views/a.blade.php", "{{ mix('a.js') }}"),
    ];
    let cases: [(Files<'_>, &str, bool); 10] = [
        (&[], "composer install", false),
        (&[], r"temps\.toml", true),
        (&[("db.php", "new PDO('pgsql:host=db')")], "pdo_pgsql", true),
        (
            &[PUBLIC[0], ("composer.lock", r#"{"packages":[{"require":{"ext-gd":"*"}}]}"#)],
            "configure gd",
            true,
        ),
        (
            &[PUBLIC[0], ("composer.lock", r#"{"packages-dev":[{"require":{"ext-gd":"*"}}]}"#)],
            "configure gd",
            false,
        ),
        (&mix, "npm run production", true),
        (&mix[..2], "npm", false),
        (&[mix[0], mix[1], mix[2], ("public/mix-manifest.json", "")], "npm", false),
        (
            &[PUBLIC[0], ("temps.toml", "[build]\ninstall = 'make deps'\npackages = ['jq']")],
            "COPY . .\nRUN make deps\nRUN mkdir /temps-application",
            true,
        ),
        (&[("temps.toml", "[build]\ncommand = 'php build.php'\noutput = 'out'")], "nginx", true),
    ];
    for (files, text, is_present) in cases {
        let body = dockerfile_body(&[&[INDEX], files].concat());
        assert_eq!(body.contains(text), is_present, "{text} in {body}");
    }
}

#[test]
fn refuses_what_cannot_work() {
    let cases: [(Files<'_>, &str); 5] = [
        (&[PUBLIC[0]], "php project"),
        (&[INDEX, ("composer.json", "{")], "composer.json cannot be read"),
        (&[INDEX, ("composer.json", r#"{"require":{"php":"^5.6"}}"#)], "composer.json requires ^5.6"),
        (&[INDEX, ("composer.json", r#"{"require":{"ext-oci8":"*"}}"#)], "extension oci8"),
        (&[INDEX, ("temps.toml", "[build]\noutput = 'x'")], "has no index.php"),
    ];
    for (files, message) in cases {
        let error = detect_error(files);
        assert!(error.to_string().contains(message), "{error:?}");
    }
}
