//! One node with an application, and what its operator does.

use std::fs;
use std::path::Path;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use rand::distr::{Alphanumeric, SampleString};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::clients::http_client::{self, HttpClient, HttpResponse};
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::services::git_server::GitServer;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, faults, paths, wait};

use super::clock::Clock;

pub(super) const DOMAIN: &str = "shop.example.com";
/// The file with the only token that the Git server accepts.
pub(super) const FORGE_TOKEN: &str = "forge-token";
/// The nightly job prints this file, and fails without it.
pub(super) const JOB_INPUT: &str = "job-input";
/// The directory for backups.
pub(super) const DESTINATION: &str = "nas";
pub(super) const RECOVERY_KEY: &str = "recovery.key";

/// With these monthly numbers, the largest fixed limits are reached in the third year: 6,000 audit entries of one actor,
/// 4,096 receipts, and 1,000 removed instances.
const CHANGES: usize = 175;
const EXTRA_INSTANCES: usize = 30;
/// Changes of this size fill the write buffer of the Raft store twice a year.
const CHANGE_BYTES: usize = 8 << 10;
/// Extra releases at the start. An edge keeps the counters of 50 former releases, and monthly pushes alone would reach
/// that limit too late.
const INITIAL_RELEASES: usize = 18;
const KEPT_COMMITS: u32 = 4;
const KEPT_TAGS: u32 = 12;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) clock: Clock,
    pub(super) webhooks: WebhookReceiver,
    repository: Repository,
    pub(super) forge: GitServer,
    cluster_ca: String,
    commit_count: u32,
}

impl Site {
    pub(super) fn start(time: Timestamp) -> Result<Self> {
        let clock = Clock::starting_at(time)?;
        let cluster = Cluster::start_n_with_binary(Backend::Processes, 1, &clock.program())?;
        let repository = Repository::init(&cluster, "hello")?;
        let mut site = Self {
            forge: GitServer::start(&repository.directory, &cluster.root().join(FORGE_TOKEN))?,
            webhooks: WebhookReceiver::subscribe(&cluster)?,
            cluster_ca: cluster.cli().text(&["cluster", "ca"])?,
            commit_count: 0,
            cluster,
            clock,
            repository,
        };
        fs::copy(paths::hello_binary()?, site.path("hello"))?;
        fs::write(site.path(JOB_INPUT), "orders")?;
        fs::create_dir(site.path(DESTINATION))?;
        site.push()?;
        site.cluster.create_project("hello")?;
        site.connect_repository()?;
        for _ in 0..INITIAL_RELEASES {
            site.await_idle()?;
            site.run("restart -p hello -y")?;
            site.visit("hello.localhost")?;
        }
        site.run(&format!("cluster recovery-key --file {}", site.path(RECOVERY_KEY)))?;
        site.run(&format!("backups add nas --to {}", site.path(DESTINATION)))?;
        Ok(site)
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.cluster.root().join(name).display().to_string()
    }

    /// Runs a command of `temps` that must succeed.
    pub(super) fn run(&self, command: &str) -> Result<String> {
        self.cluster.cli().text(&command.split_whitespace().collect::<Vec<_>>())
    }

    pub(super) fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{command} --json"))?)?)
    }

    /// Repeats a command until its output satisfies `condition`.
    pub(super) fn await_json(&self, command: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        wait::find(command, DEPLOY_TIMEOUT, || self.json(command).ok().filter(&condition))
            .map_err(|error| TestError::new(format!("{error}: {:?}", self.run(command))))
    }

    /// Requests the application's page with plain HTTP.
    pub(super) fn visit(&self, host: &str) -> Result<HttpResponse> {
        http_client::get(self.cluster.nodes[0].config.edge_addr, host, "/")
    }

    /// Commits and tags a new version, and replaces the feature branch, which has a preview.
    pub(super) fn push(&mut self) -> Result {
        self.commit_count += 1;
        let version = self.pushed_version();
        // The program is outside the repository, because packing it for each commit would take most of the time.
        let app = App::quick(&version)?
            .set("processes.web.command", self.path("hello"))?
            .set("processes.web.instances", 1)?
            .set("preview.public", true)?
            .set("jobs.report.command", format!("cat {}", self.path(JOB_INPUT)))?
            .set("jobs.report.schedule", "@daily")?;
        let bundle = self.cluster.write_app(&app)?;
        fs::copy(Path::new(&bundle).join("temps.toml"), self.repository.directory.join("temps.toml"))?;
        fs::remove_dir_all(bundle)?;
        self.repository.git(&["add", "."])?;
        // Keep the repository's size bounded. Otherwise the node's clone and its records of tags could never level off.
        let amend = if self.commit_count > KEPT_COMMITS { "--amend" } else { "--no-amend" };
        self.repository.git(&["commit", amend, "-m", &version])?;
        self.repository.git(&["tag", &version])?;
        self.repository.git(&["branch", &format!("feature-{version}")])?;
        if self.commit_count > 1 {
            self.repository.git(&["branch", "-D", &format!("feature-v{}", self.commit_count - 1)])?;
        }
        if self.commit_count > KEPT_TAGS {
            self.repository.git(&["tag", "-d", &format!("v{}", self.commit_count - KEPT_TAGS)])?;
        }
        Ok(())
    }

    pub(super) fn pushed_version(&self) -> String {
        format!("v{}", self.commit_count)
    }

    /// Whether production serves the latest commit, and so does its preview. The first commit gets no preview.
    pub(super) fn serves_push(&self) -> bool {
        let version = self.pushed_version();
        let serves = |host: &str| self.visit(host).is_ok_and(|page| page.version() == version);
        serves("hello.localhost")
            && (self.commit_count == 1 || serves(&format!("feature-{version}-hello.localhost")))
    }

    /// Connects the repository with a new token, and waits until the latest commit is deployed.
    pub(super) fn connect_repository(&self) -> Result {
        let (url, file) = (&self.forge.url, self.path(FORGE_TOKEN));
        fs::write(&file, format!("token-{}", self.commit_count))?;
        self.run(&format!(
            "repositories connect {url} -p hello --forge git --allow-private --token-file {file}"
        ))?;
        self.cluster.sync_until("hello", "the latest commit", || self.serves_push().then_some(()))
    }

    /// Uploads a self-signed certificate, and keeps it in a file named after the domain.
    pub(super) fn upload_certificate(&self, domain: &str, lifetime: Duration) -> Result {
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            CertificateParams::new([domain.to_owned()])?,
        );
        params.not_after = std::time::SystemTime::try_from(self.clock.now() + lifetime)?.into();
        let file = self.path(domain);
        fs::write(&file, params.self_signed(&key)?.pem())?;
        fs::write(format!("{file}.key"), key.serialize_pem())?;
        self.run(&format!("domains add {domain} -p hello --cert {file} --key {file}.key")).map(drop)
    }

    /// Makes a month's worth of small changes and short-lived instances.
    pub(super) fn churn(&self) -> Result {
        self.run(&format!("scale web={} -p hello", 1 + EXTRA_INSTANCES))?;
        let address = self.cluster.nodes[0].config.listen_addr;
        let mut api = HttpClient::connect_tls(address, "cluster.temps.internal", &self.cluster_ca)?;
        let bearer = format!("Bearer {}", self.cluster.cli().token);
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        let padding = Alphanumeric.sample_string(&mut rand::rng(), CHANGE_BYTES);
        let today = self.clock.now().strftime("-%F").to_string();
        for count in 1..=CHANGES {
            // Keep the last value short, because releases store it. It must also be new, because Temps
            // reports a value whose deployment was rolled back.
            let value = format!("{count}{}", if count < CHANGES { &padding } else { &today });
            let path = "/api/v1/projects/hello/environments/production/variables";
            let body = json!({ "set": { "COUNT": value } }).to_string();
            let response = api.send(Method::PATCH, path, &headers, &body)?;
            check_eq!(response.status, 200, "{}", response.text());
        }
        self.await_idle()?;
        self.run("scale --reset -p hello")?;
        self.await_idle()
    }

    /// Waits until no deployment is open, and no instance is starting or stopping.
    pub(super) fn await_idle(&self) -> Result {
        let is_idle = |environment: &Value| {
            environment["live_deployment"].is_null()
                && json_list(environment, "processes").iter().all(|p| p["serving"] == p["wanted"])
                && json_list(environment, "instances").iter().all(|i| i["state"] == "serving")
        };
        self.await_json("status", |status| json_list(status, "environments").iter().all(is_idle)).map(drop)
    }

    /// Jumps to `time` once the node is idle, because work in progress would time out.
    pub(super) fn jump_to(&mut self, time: Timestamp) -> Result {
        self.await_idle()?;
        self.set_clock(time)
    }

    fn set_clock(&mut self, time: Timestamp) -> Result {
        self.clock.backdate_files(self.cluster.nodes[0].dir())?;
        self.clock.backdate_files(Path::new(&self.path(DESTINATION)))?;
        self.clock.set(time)
    }

    /// Kills the server, and starts it after `downtime`. Returns its CPU time until it has a quorum.
    pub(super) fn restart(&mut self, downtime: Duration) -> Result<Duration> {
        self.await_idle()?;
        self.cluster.nodes[0].kill()?;
        self.set_clock(self.clock.now() + downtime)?;
        self.cluster.nodes[0].restart()?;
        self.await_json("cluster status", |status| status["quorum"] == true)?;
        let pid = self.cluster.nodes[0].server_pid().unwrap_or_default();
        let stat = faults::read_stat(Path::new(&format!("/proc/{pid}"))).unwrap_or_default();
        check!(stat.len() > 12, "the server has exited");
        let ticks = |field: usize| stat[field].parse::<u64>().context("the CPU time");
        Ok(Duration::from_millis(10 * (ticks(11)? + ticks(12)?)))
    }
}
