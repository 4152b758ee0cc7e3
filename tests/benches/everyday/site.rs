//! A cluster that has been in use, with an application in a Git repository.

use std::fs;
use std::path::Path;
use std::time::Duration;

use http::Method;
use rand::RngExt;
use temps_tests::app::App;
use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::deployment_number;
use temps_tests::error::Result;
use temps_tests::{check, parallel};

/// The usual size. Each of the other projects has three deployments.
const OTHER_PROJECTS: usize = 20;
const VARIABLES: usize = 50;
const DOMAINS: usize = 30;
const FILES: usize = 2_000;
const LOG_MEGABYTES: usize = 20;
const REQUESTS: usize = 1_000;

pub(super) const SERVICES: [&str; 3] = ["pricing", "api", "web"];

const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Site {
    chrome: Chrome,
    pub(super) cluster: Cluster,
    /// The project `shop`, with three instances and the default health checks.
    pub(super) repository: Repository,
    pub(super) cli: Cli,
    authority: String,
}

impl Site {
    pub(super) fn start(size: usize) -> Result<Self> {
        let cluster = Cluster::start_with_default_timings(Backend::Processes, 3)?;
        let (cli, repository) = (cluster.cli(), Repository::init(&cluster, "shop")?);
        let (authority, chrome) = (cli.text(&["cluster", "ca"])?, sign_in(&cluster, "owner", 0)?);
        let site = Self { chrome, cluster, repository, cli, authority };
        site.add_other_projects(size * OTHER_PROJECTS)?;
        site.add_shop(size)?;
        site.visit_shop(size)?;
        Ok(site)
    }

    pub(super) fn close(self) -> Result {
        drop(self.chrome);
        self.cluster.close()
    }

    /// They end up stopped, because one machine cannot run them all.
    fn add_other_projects(&self, count: usize) -> Result {
        const CONCURRENCY: usize = 10;
        let directory = self.cluster.write_app(&App::quick("other")?.set("processes.web.instances", 1)?)?;
        let cli = &self.cli;
        parallel::all(CONCURRENCY, |worker| {
            (worker..count).step_by(CONCURRENCY).try_for_each(|n| {
                let project = format!("other{n}");
                let commands = [&["deploy", &directory][..], &["restart"], &["restart"], &["stop"]];
                commands
                    .iter()
                    .try_for_each(|words| cli.text(&[words, &["-p", &project, "-y"][..]].concat()).map(drop))
            })
        })
    }

    fn add_shop(&self, size: usize) -> Result {
        write_files(&self.repository.directory, size * FILES)?;
        self.repository.commit(&App::named("shop", "v1")?.without_key("health"), "Open the shop")?;
        self.temps("projects create shop")?;
        self.temps("projects create shop -e staging")?;
        let variables: Vec<_> =
            (0..size * VARIABLES).map(|n| format!("SETTING_{n}={}", random_word())).collect();
        self.temps(&format!("env set {}", variables.join(" ")))?;
        self.repository.git(&["push", "temps", "main"])?;
        (0..size * DOMAINS).try_for_each(|n| self.temps(&format!("domains add shop{n}.localhost")).map(drop))
    }

    /// Deploys the [`SERVICES`], which together have as many files as the shop, and returns their directories.
    pub(super) fn add_services(&self, size: usize) -> Result<Vec<String>> {
        let add = |name: &&str| {
            let directory = self.cluster.write_app(&App::named(name, "v1")?.without_key("health"))?;
            write_files(Path::new(&directory), size * FILES / SERVICES.len())?;
            self.temps(&format!("deploy -y {directory} -p {name}")).map(|()| directory)
        };
        SERVICES.iter().map(add).collect()
    }

    fn visit_shop(&self, size: usize) -> Result {
        let mut client = HttpClient::connect(self.cluster.nodes[0].config.edge_addr, "shop.localhost")?;
        for n in 0..size * REQUESTS {
            client.get(&if n % 10 == 0 { format!("/{}", random_word()) } else { "/".to_owned() })?;
        }
        (0..size * LOG_MEGABYTES).try_for_each(|_| client.send(Method::POST, "/flood", &[], "").map(drop))
    }

    /// Runs a command in the shop's directory. Unlike [`Cli::run`], it does not poll for the exit.
    pub(super) fn temps(&self, line: &str) -> Result {
        self.run(&self.cli, line)
    }

    pub(super) fn run(&self, cli: &Cli, line: &str) -> Result {
        let arguments: Vec<_> = line.split(' ').collect();
        let output = cli.command(&arguments).current_dir(&self.repository.directory).output()?;
        check!(output.status.success(), "temps {line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Sends a request on a new connection.
    pub(super) fn request(&self, method: Method, path: &str, body: &str) -> Result {
        let address = self.cluster.nodes[0].config.listen_addr;
        let authorization = format!("Bearer {}", self.cli.token);
        let headers = [("authorization", &*authorization), ("content-type", "application/json")];
        let response = HttpClient::connect_tls(address, "cluster.temps.internal", &self.authority)?
            .send(method, path, &headers, body)?;
        check!(response.status < 300, "{path}: {}", response.text());
        Ok(())
    }

    /// Loads a page of the dashboard in Chromium.
    pub(super) fn open(&self, path: &str) -> Result {
        self.chrome.open(&url_at(&self.cluster, 0, path))
    }

    /// Fails unless the page that is open was served successfully.
    pub(super) fn check_page(&self) -> Result {
        let status =
            self.chrome.evaluate("return performance.getEntriesByType('navigation')[0].responseStatus")?;
        check!(status == 200, "{} has the status {status}", self.chrome.url()?);
        Ok(())
    }

    /// Waits for the end of the shop's latest deployment in production, and returns its number.
    pub(super) fn settle(&self) -> Result<u64> {
        self.settle_project("shop")
    }

    pub(super) fn settle_project(&self, project: &str) -> Result<u64> {
        let list = self.cli.json(&["deployments", "list", "-p", project, "-e", "production"])?;
        let number = deployment_number(&list["deployments"][0])?;
        self.cluster.await_finished(number, TIMEOUT).map(|_| number)
    }

    /// Commits a change of one word.
    pub(super) fn change_word(&self) -> Result {
        self.settle()?;
        add_word(&self.repository.directory)?;
        self.repository.git(&["commit", "-q", "-a", "-m", "Change a word"]).map(drop)
    }
}

fn write_files(root: &Path, count: usize) -> Result {
    let vocabulary: Vec<_> = (0..3_000).map(|_| random_word()).collect();
    let mut rng = rand::rng();
    for n in 0..count {
        let directory = root.join(format!("src/module{}/part{}", n % 40, n / 500));
        fs::create_dir_all(&directory)?;
        let length = rng.random_range(50..700);
        let words: Vec<_> =
            (0..length).map(|_| &*vocabulary[rng.random_range(0..vocabulary.len())]).collect();
        fs::write(directory.join(format!("file{n}.js")), words.join(" "))?;
    }
    Ok(())
}

/// Changes one of the files of [`write_files`].
pub(super) fn add_word(root: &Path) -> Result {
    let file = root.join("src/module0/part0/file0.js");
    Ok(fs::write(&file, format!("{} {}", random_word(), fs::read_to_string(&file)?))?)
}

fn random_word() -> String {
    let mut rng = rand::rng();
    (0..rng.random_range(4..10)).map(|_| rng.random_range('a'..='z')).collect()
}
