//! Three machines with a virtual IP, a receiver of notifications, and two applications.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::Value;

use super::PATIENCE;
use crate::app::App;
use crate::cli::Cli;
use crate::cluster::Cluster;
use crate::deployment::text;
use crate::ground::Ground;
use crate::hook::Hook;
use crate::notes::Notes;
use crate::trouble::Result;
use crate::{browser, check_eq, wait};

/// The application with an instance on each machine.
pub(super) const TRIPLE: &str = "triple";
/// The application with one instance.
pub(super) const SINGLE: &str = "single";

/// A cluster that is ready for a fault.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// The node that holds the virtual IP and runs the single instance at first.
    pub(super) victim: usize,
    /// The edge behind the virtual IP.
    pub(super) virtual_ip: SocketAddr,
    /// A line for each counted POST that an application has received.
    pub(super) received: Notes,
    hook: Hook,
}

impl Site {
    /// Starts one whose victim is the leader or a follower.
    pub(super) fn start(ground: Ground, victim_leads: bool) -> Result<Self> {
        let cluster = Cluster::start_as_installed(ground)?;
        let site = Self {
            victim: (cluster.leader()? + usize::from(!victim_leads)) % 3,
            virtual_ip: (cluster.switch()?.spare_address(), cluster.nodes[0].shape.edge.port()).into(),
            received: Notes::open(cluster.outside())?,
            hook: Hook::subscribe(&cluster)?,
            cluster,
        };
        let cli = site.cluster.cli();
        // The watch is over before the fault, so its length makes no difference.
        let first = |project| site.app(project, "v1")?.set("rollback.watch", "1s");
        let triple = site.cluster.deploy_detached(&first(TRIPLE)?)?;
        check_eq!(site.cluster.await_end(triple, PATIENCE)?.phase, "succeeded", "the first deployment");
        let others = || {
            site.cluster
                .nodes
                .iter()
                .map(|node| node.name.as_str())
                .filter(|name| *name != site.victim_name())
        };
        others().try_for_each(|name| cli.text(&["nodes", "cordon", name]).map(drop))?;
        site.cluster.deploy_well(&first(SINGLE)?)?;
        site.add_virtual_ip(&site.virtual_ip.ip().to_string())?;
        others().try_for_each(|name| cli.text(&["nodes", "uncordon", name]).map(drop))?;
        Ok(site)
    }

    /// Adds a virtual IP while the other nodes are cordoned. The first node to offer gets it, so this may take several tries.
    fn add_virtual_ip(&self, ip: &str) -> Result {
        let cli = self.cluster.cli();
        wait::until("the virtual IP to be on the victim", PATIENCE, || {
            let added = cli.json(&["cluster", "address", "add", ip, "--virtual"]);
            let is_there = added.is_ok_and(|added| added["nodes"][0] == self.victim_name());
            is_there || cli.run(&["cluster", "address", "rm", ip, "-y"]).is_err()
        })
    }

    /// The sample with default settings, which takes 200 ms for a response so that a fault finds requests in flight.
    pub(super) fn app(&self, project: &str, version: &str) -> Result<App> {
        let app = App::sample(version)?.without("health").without("deploy").without("rollback");
        app.set("project.name", project)?
            .set("health.path", "/up")?
            .set("processes.web.instances", if project == TRIPLE { 3 } else { 1 })?
            .env("ANSWER_MS", "200")?
            .env("COUNT_TO", &self.received.address())
    }

    /// Deploys a second version, which has to succeed.
    pub(super) fn deploy_by_default(&self, project: &str) -> Result {
        let number = self.cluster.deploy_detached(&self.app(project, "v2")?)?;
        let deployment = self.cluster.await_end(number, PATIENCE)?;
        check_eq!(deployment.phase, "succeeded", "the deployment during the fault\n{}", deployment.story());
        Ok(())
    }

    pub(super) fn victim_name(&self) -> &str {
        &self.cluster.nodes[self.victim].name
    }

    /// The command line without the victim.
    pub(super) fn survivors(&self) -> Cli {
        self.cluster.cli_at(&[(self.victim + 1) % 3, (self.victim + 2) % 3])
    }

    /// On how many machines an application serves.
    pub(super) fn machines_of(&self, project: &str) -> usize {
        let status = self.survivors().json(&["status", "-p", project]).unwrap_or_default();
        let instances = status["environments"][0]["instances"].as_array().into_iter().flatten();
        instances.filter(|i| i["state"] == "serving").map(|i| text(i, "node")).collect::<BTreeSet<_>>().len()
    }

    /// The status of the health path of a node's edge.
    pub(super) fn health(&self, node: usize) -> Option<u16> {
        let edge = self.cluster.nodes[node].shape.edge;
        browser::get(edge, "balancer.invalid", "/.well-known/temps/health").ok().map(|page| page.status)
    }

    /// All notifications so far, each once.
    pub(super) fn all_notices(&self) -> Vec<Value> {
        let mut ids = BTreeSet::new();
        self.hook.told().into_iter().filter(|one| ids.insert(one.id.clone())).map(|one| one.body).collect()
    }

    /// The notifications of a topic so far.
    pub(super) fn notices(&self, topic: &str) -> Vec<Value> {
        self.all_notices().into_iter().filter(|notice| notice["topic"] == topic).collect()
    }
}
