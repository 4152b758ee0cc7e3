//! The tables of Ruby frameworks, servers and system libraries.

use super::gems::Gems;
use super::launch;
use crate::detect::sign::Sign::{self, Any, File, Package, Text};
use crate::detect::sign::evidence;
use crate::detect::{DetectInput, Report};

pub(super) struct Framework {
    pub(super) name: &'static str,
    signs: &'static [Sign],
    /// The build command, which runs if all `build_signs` are present. Empty if there is none.
    pub(super) build: &'static str,
    pub(super) build_signs: &'static [Sign],
    /// The directory that the build writes, if the result is a static site.
    pub(super) site: Option<&'static str>,
    /// Variables for building and running.
    pub(super) variables: &'static [(&'static str, &'static str)],
}

const RACK: Framework =
    Framework { name: "Rack", signs: &[], build: "", build_signs: &[], site: None, variables: &[] };

const BRIDGETOWN: Framework = Framework {
    name: "Bridgetown",
    signs: &[Package("bridgetown")],
    build: "bundle exec bridgetown deploy",
    site: Some("output"),
    variables: &[("BRIDGETOWN_ENV", "production")],
    ..RACK
};

/// The first row that matches is used.
static FRAMEWORKS: [Framework; 8] = [
    // The build step depends on the version and the asset pipeline; see `rails::build_command`.
    Framework {
        name: "Rails",
        signs: &[Any(&[Package("rails"), Package("railties")]), File("config/application.rb")],
        variables: &[
            ("RAILS_ENV", "production"),
            ("RAILS_LOG_TO_STDOUT", "1"),
            ("RAILS_SERVE_STATIC_FILES", "1"),
        ],
        ..RACK
    },
    Framework {
        name: "Hanami",
        signs: &[Package("hanami"), File("config.ru")],
        build: "bundle exec hanami assets compile",
        build_signs: &[Package("hanami-assets"), File("config/assets.js"), File("package.json")],
        variables: &[
            ("HANAMI_ENV", "production"),
            ("HANAMI_SERVE_ASSETS", "true"),
            ("SERVE_STATIC_ASSETS", "true"),
        ],
        ..RACK
    },
    Framework {
        signs: &[
            Package("bridgetown"),
            Any(&[Package("bridgetown-routes"), Text("config/initializers.rb", "init :ssr")]),
        ],
        site: None,
        ..BRIDGETOWN
    },
    BRIDGETOWN,
    Framework {
        name: "Middleman",
        signs: &[Any(&[Package("middleman"), Package("middleman-core")]), File("config.rb")],
        build: "bundle exec middleman build",
        site: Some("build"),
        ..RACK
    },
    Framework {
        name: "Jekyll",
        signs: &[
            Any(&[Package("jekyll"), Package("github-pages")]),
            Any(&[File("_config."), File("index.")]),
        ],
        // The options override `_config.yml`, whose base path is that of another host.
        build: "bundle exec jekyll build --destination _site --baseurl ''",
        site: Some("_site"),
        variables: &[("JEKYLL_ENV", "production")],
        ..RACK
    },
    Framework { name: "Sinatra", signs: &[Package("sinatra")], ..RACK },
    RACK,
];

/// Server gems in order of preference, and the commands with which they run `config.ru`.
pub(super) const SERVERS: [(&str, &str); 6] = [
    ("puma", "bundle exec puma -b tcp://0.0.0.0:$PORT"),
    ("falcon", "bundle exec falcon serve --bind http://0.0.0.0:$PORT"),
    ("unicorn", "bundle exec unicorn -o 0.0.0.0 -p $PORT"),
    ("thin", "bundle exec thin start -a 0.0.0.0 -p $PORT"),
    ("pitchfork", "bundle exec pitchfork -l 0.0.0.0:$PORT"),
    ("iodine", "bundle exec iodine -b 0.0.0.0 -p $PORT"),
];

/// Gems, the Debian packages that the full image lacks to build and load them, and those that the slim image
/// lacks to run them. The names are valid in Debian 10 to 13.
pub(super) const SYSTEM_LIBRARIES: [(&str, &[&str], &[&str]); 16] = [
    ("pg", &[], &["libpq5"]),
    ("mysql2", &[], &["libmariadb3"]),
    ("sqlite3", &[], &["libsqlite3-0"]),
    ("ruby-vips", &["libvips42"], &["libvips42"]),
    ("rmagick", &[], &["imagemagick"]),
    ("mini_magick", &[], &["imagemagick"]),
    ("mimemagic", &["shared-mime-info"], &["shared-mime-info"]),
    ("ethon", &[], &["libcurl4"]),
    ("curb", &[], &["libcurl4"]),
    ("patron", &[], &["libcurl4"]),
    ("libxml-ruby", &[], &["libxml2"]),
    ("rbnacl", &["libsodium23"], &["libsodium23"]),
    ("rugged", &["cmake"], &[]),
    ("charlock_holmes", &["libicu-dev"], &["libicu-dev"]),
    ("streamio-ffmpeg", &[], &["ffmpeg"]),
    ("execjs", &["nodejs"], &["nodejs"]),
];

impl Framework {
    pub(super) fn is_rails(&self) -> bool {
        self.name == "Rails"
    }

    pub(super) fn is_sinatra(&self) -> bool {
        self.name == "Sinatra"
    }
}

/// Returns the project's framework. A site generator counts only if the project has no server of its own.
pub(super) fn find(gems: &Gems<'_>, input: DetectInput<'_>, report: &mut Report) -> &'static Framework {
    let has_rack_app = input.tree.has_file("config.ru")
        && ["rack-jekyll", "sinatra"].iter().any(|gem| gems.is_declared(gem));
    let has_server = input.has_commands() || launch::procfile_command(input).is_some() || has_rack_app;
    let mut rows = FRAMEWORKS.iter().filter(|row| row.site.is_none() || !has_server);
    let (row, reason) =
        rows.find_map(|row| Some((row, evidence(row.signs, gems)?))).expect("the last row has no signs");
    if !reason.is_empty() {
        report.decide("framework", row.name, reason);
    }
    row
}
