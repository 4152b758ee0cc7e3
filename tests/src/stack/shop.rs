//! The application of `tests/databases/stack` on three machines, with its databases and its visitors.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::Value;

use super::source::Source;
use crate::clients::http_client;
use crate::cluster::Cluster;
use crate::cluster::deployment::{json_list, json_str};
use crate::cluster::node::Node;
use crate::databases::{self, DATABASE, TIMEOUT, holder_of};
use crate::error::{Context, Result};
use crate::load::{Load, RequestKind, RequestMix, RequestRecord, Target};
use crate::machine::Disk;
use crate::{check, check_eq, wait};

pub(super) const PROJECT: &str = "shop";
pub(super) const QUEUE: &str = "queue";
const HOST: &str = "shop.localhost";
/// How long a visitor waits for a response.
const PATIENCE: Duration = Duration::from_secs(30);
/// Orders per second. The home page gets as many requests.
const RATE: f64 = 3.0;
/// The shop has recovered when this many requests in a row have succeeded.
const RECOVERY_REQUESTS: usize = 18;

#[derive(Debug)]
pub(super) struct Shop {
    pub(super) cluster: Cluster,
    pub(super) source: Source,
    /// The visitors know only the virtual IP, and never retry a request.
    pub(super) visitors: Load,
    pub(super) power_losses: Vec<PowerLoss>,
    virtual_ip: Ipv4Addr,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PowerLoss {
    /// Relative to the start of the visitors' load.
    pub(super) time: Duration,
    pub(super) is_total: bool,
}

impl Shop {
    pub(super) fn open() -> Result<Self> {
        Disk::check_supported()?;
        let cluster = databases::start_cluster_with_package_defaults()?;
        databases::load_tools_image(&cluster)?;
        cluster.sync_disks()?;

        let virtual_ip = cluster.switch()?.spare_address();
        cluster.cli().text(&["cluster", "address", "add", &virtual_ip.to_string(), "--virtual"])?;
        databases::run(&cluster, &format!("create {DATABASE} --for {PROJECT} --pool"))?;
        databases::run(&cluster, &format!("create {QUEUE} --engine valkey --for {PROJECT}"))?;
        set_secret_key(&cluster, 0)?;
        let mut source = Source::create(&cluster)?;
        source.push("until-live")?;

        let target = Target {
            name: virtual_ip.to_string(),
            address: (virtual_ip, cluster.nodes[0].config.edge_addr.port()).into(),
            cli: Some(cluster.cli()),
        };
        let rates = vec![(RequestKind::Order, RATE), (RequestKind::NewConnection, RATE)];
        let mix = RequestMix { patience: PATIENCE, ..RequestMix::new(HOST, rates) };
        let shop = Self {
            cluster,
            source,
            visitors: Load::start(vec![target], mix),
            power_losses: Vec::new(),
            virtual_ip,
        };
        shop.await_health()?;
        Ok(shop)
    }

    /// Waits until both Temps and the visitors see a healthy shop, and returns the version that serves. It changes
    /// nothing.
    pub(super) fn await_health(&self) -> Result<String> {
        let mut problem = String::new();
        let version = wait::find("the shop to recover without a command", TIMEOUT, || {
            self.check_health().map_err(|error| problem = error.to_string()).ok()
        });
        version.context(problem)
    }

    fn check_health(&self) -> Result<String> {
        let version = self.reported_version()?;
        let since = self.visitors.elapsed();
        let records = wait::find("further requests", 2 * PATIENCE, || {
            Some(self.visitors.records_since(since)).filter(|records| records.len() >= RECOVERY_REQUESTS)
        })?;
        check!(records.iter().all(RequestRecord::is_success), "Temps reports no problem, but requests fail");
        let seen: BTreeSet<_> = records.iter().filter_map(RequestRecord::version).collect();
        check_eq!(seen, BTreeSet::from([version.as_str()]), "the versions that visitors get");
        // Ask again, because just after a fault the first report may have been stale.
        self.reported_version()
    }

    /// Returns the version that is live according to Temps. Fails if it reports a problem or a rollout.
    fn reported_version(&self) -> Result<String> {
        let cli = self.cluster.cli();
        cli.text(&["status", "--check"])?;
        let deployments = self.deployments()?;
        let is_settled =
            |deployment: &Value| deployment["ended"] == true || deployment["phase"] == "watching";
        check!(deployments.iter().all(is_settled), "a rollout is under way: {}", deployments[0]);
        for name in [DATABASE, QUEUE] {
            let database = cli.json(&["databases", "show", name])?;
            check!(databases::is_ready(&database), "{database}");
        }
        let status = cli.json(&["status", "-p", PROJECT])?;
        let live = deployments.iter().find(|entry| entry["release"] == status["environments"][0]["release"]);
        Ok(live.map(version_of).unwrap_or_default())
    }

    /// Returns the deployments, the newest first.
    pub(super) fn deployments(&self) -> Result<Vec<Value>> {
        let list = self.cluster.cli().json(&["deployments", "list", "-p", PROJECT, "--limit", "1000"])?;
        Ok(json_list(&list, "deployments").to_vec())
    }

    /// Waits until a new order is confirmed and a worker has completed it. The queue then has no backlog.
    pub(super) fn await_completed_order(&self) -> Result {
        let since = self.visitors.elapsed();
        let first = wait::find("a new order to be confirmed", TIMEOUT, || {
            self.visitors.records_since(since).into_iter().find(is_confirmed_order)
        })?;
        let sql = format!("select bool_or(is_completed) from shop_order where number >= {}", first.number);
        wait::until("a worker to complete a new order", TIMEOUT, || {
            databases::query(&self.cluster, DATABASE, &sql).is_ok_and(|result| result == "t")
        })
    }

    /// Asks the application for a hash of one of its variables.
    pub(super) fn digest_of(&self, variable: &str) -> Result<String> {
        let page =
            http_client::get(self.cluster.nodes[0].config.edge_addr, HOST, &format!("/digest/{variable}"))?;
        check_eq!(page.status, 200, "the status of the digest");
        Ok(page.text())
    }

    /// Returns the node that runs the primary of a database.
    pub(super) fn primary_of(&self, database: &str) -> Result<usize> {
        let state = databases::run(&self.cluster, &format!("show {database}"))?;
        self.cluster
            .node_index(&json_str(holder_of(&state, "primary").unwrap_or_default(), "node"))
            .context(state)
    }

    pub(super) fn address_holder(&self) -> Result<usize> {
        let has_address = |node: &Node| {
            node.netns().and_then(|net| net.has_address(self.virtual_ip.into())).unwrap_or(false)
        };
        wait::find("a node to hold the virtual IP", TIMEOUT, || {
            let mut holders = (0..3).filter(|index| has_address(&self.cluster.nodes[*index]));
            let (first, second) = (holders.next()?, holders.next());
            if second.is_none() {
                return Some(first);
            }
            // The previous holder keeps the address during a handover.
            let list = self.cluster.cli().json(&["cluster", "address", "list"]).ok()?;
            self.cluster.node_index(list["addresses"][0]["nodes"][0].as_str()?).ok()
        })
    }

    /// Returns the name of a node with its roles, such as `n2 (leader, queue)`.
    pub(super) fn describe_node(&self, node: usize) -> Result<String> {
        let name = &self.cluster.nodes[node].name;
        let mut roles = vec![if self.cluster.leader()? == node { "leader" } else { "follower" }];
        for database in [DATABASE, QUEUE] {
            roles.extend((self.primary_of(database)? == node).then_some(database));
        }
        Ok(format!("{name} ({})", roles.join(", ")))
    }
}

pub(super) fn is_confirmed_order(record: &RequestRecord) -> bool {
    record.kind == RequestKind::Order && record.is_success()
}

pub(super) fn version_of(deployment: &Value) -> String {
    json_str(&deployment["commit"], "subject")
}

pub(super) fn set_secret_key(cluster: &Cluster, key: u64) -> Result {
    let path = cluster.root().join("secret-key");
    fs::write(&path, format!("key-{key}"))?;
    cluster
        .cli()
        .text(&["secrets", "set", "SECRET_KEY", "-p", PROJECT, "--file", &path.to_string_lossy()])
        .map(drop)
}
