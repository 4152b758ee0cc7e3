//! The ways to start a cluster.

use std::fs;
use std::path::Path;

use super::{Cluster, START, at_once};
use crate::ground::Ground;
use crate::machine::{Machine, Switch, leftovers, places_possible};
use crate::node::{self, Node, Stand};
use crate::trouble::{Context, Result, Trouble};
use crate::{paths, wait};

/// How long a silent node counts, unless a test has to wait for that.
const LEASE: &str = "15s";

impl Cluster {
    /// Starts three nodes and waits until they are one cluster.
    ///
    /// # Errors
    /// When they do not become one.
    pub fn start(ground: Ground) -> Result<Self> {
        Self::start_with(ground, 3, LEASE)
    }

    /// Starts `n` nodes; a silent node counts for `lease`.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_with(ground: Ground, n: usize, lease: &str) -> Result<Self> {
        let mut cluster = Self::prepared(ground, n, lease)?;
        cluster.grow()?;
        Ok(cluster)
    }

    /// Starts `n` nodes whose heartbeats and elections are those of real clusters, for measurements.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_with_default_timings(ground: Ground, n: usize) -> Result<Self> {
        let mut cluster = Self::prepared(ground, n, LEASE)?;
        cluster.nodes.iter().try_for_each(Node::use_default_timings)?;
        cluster.grow()?;
        Ok(cluster)
    }

    fn prepared(ground: Ground, n: usize, lease: &str) -> Result<Self> {
        let mut cluster = Self::bare(ground)?;
        // All engines start together, as each takes seconds.
        cluster.nodes = at_once(1..=n, |i| cluster.another(&format!("n{i}"), lease))?;
        Ok(cluster)
    }

    /// Starts three nodes of another program on the loopback interface.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_from(ground: Ground, program: &Path) -> Result<Self> {
        Self::start_of(ground, 3, program)
    }

    /// Starts `n` nodes of a program.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_of(ground: Ground, n: usize, program: &Path) -> Result<Self> {
        let mut cluster = Self::bare(ground)?;
        program.clone_into(&mut cluster.binary);
        for i in 1..=n {
            let node = cluster.another(&format!("n{i}"), LEASE)?;
            cluster.nodes.push(node);
        }
        cluster.grow()?;
        Ok(cluster)
    }

    /// Starts one node with an engine that has room for so many bytes.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start_small(room: u64) -> Result<Self> {
        let mut cluster = Self::bare(Ground::Docker)?;
        let node = cluster.prepare("n1", LEASE, Some(room))?;
        cluster.nodes.push(node);
        cluster.grow()?;
        Ok(cluster)
    }

    /// Starts three nodes each of which has a network of its own, so that the links between them can be cut.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_apart(ground: Ground, lease: &str) -> Result<Self> {
        let mut cluster = Self::prepared_apart(ground, lease)?;
        cluster.grow()?;
        Ok(cluster)
    }

    /// Starts three machines as the packages install them: with default timings, an edge that listens on all addresses, and
    /// the address helper.
    ///
    /// # Errors
    /// When they do not become one cluster.
    pub fn start_as_installed(ground: Ground) -> Result<Self> {
        let mut cluster = Self::prepared_apart(ground, LEASE)?;
        for node in &mut cluster.nodes {
            node.use_default_timings()?;
            node.serve_public_addresses()?;
        }
        cluster.grow()?;
        Ok(cluster)
    }

    fn prepared_apart(ground: Ground, lease: &str) -> Result<Self> {
        places_possible().map_err(|why| Trouble::skip(why.to_string()))?;
        let mut cluster = Self::bare(ground)?;
        if cluster.switch.is_none() {
            cluster.switch = Some(Switch::new()?);
        }
        for i in 1..=3 {
            let node = cluster.another(&format!("n{i}"), lease)?;
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    /// Starts the first node and lets the others join.
    fn grow(&mut self) -> Result {
        let n = self.nodes.len();
        self.found()?;
        for i in 1..n {
            self.join(i)?;
        }
        wait::until("all nodes to be up", START, || self.nodes_up() == n)
    }

    /// Without any node.
    fn bare(ground: Ground) -> Result<Self> {
        ground.possible()?;
        leftovers::clear();
        let binary = paths::temps()?;
        let dir = leftovers::directory()?;
        let root = fs::canonicalize(dir.path())?;
        fs::create_dir(root.join("home"))?;
        let switch = if ground == Ground::Docker { Some(Switch::new()?) } else { None };
        let token = String::new();
        Ok(Self { dir: Some(dir), root, binary, nodes: Vec::new(), token, switch, ground })
    }

    /// Prepares one more node, which is not among the nodes yet and not started.
    ///
    /// # Errors
    /// When there is no room for it.
    pub fn another(&self, name: &str, lease: &str) -> Result<Node> {
        self.prepare(name, lease, None)
    }

    fn prepare(&self, name: &str, lease: &str, room: Option<u64>) -> Result<Node> {
        let (shape, stand) = match (&self.switch, self.ground) {
            (None, _) => (node::shape(lease)?, Stand::Loopback),
            (Some(switch), Ground::Processes) => {
                let place = switch.plug()?;
                (node::shape_at(place.address(), lease), Stand::Place(place))
            }
            (Some(switch), Ground::Docker) => {
                let machine = Machine::start_with(switch, &self.root.join(format!("{name}-engine")), room)?;
                (node::shape_at(machine.address(), lease), Stand::Machine(machine))
            }
        };
        Node::prepare(&self.root, name, &self.binary, shape, stand)
    }

    fn found(&mut self) -> Result {
        let founder = &mut self.nodes[0];
        founder.launch(&["--bootstrap"])?;
        let path = founder.dir().join("admin-token");
        let token = wait::find("the first admin token", START, || {
            let text = fs::read_to_string(&path).ok()?;
            let token = text.trim();
            (founder.is_up() && !token.is_empty()).then(|| token.to_owned())
        });
        let why = || format!("the founder did not start: {}", founder.log_tail(20));
        self.token = token.map_err(|error| Trouble::new(format!("{error}; {}", why())))?;
        let cli = self.cli_at(&[0]);
        wait::until("the founder to lead", START, || {
            cli.json(&["cluster", "status"]).is_ok_and(|s| s.get("leader").is_some_and(|l| !l.is_null()))
        })
    }

    fn join(&mut self, i: usize) -> Result {
        let token = self.join_token()?;
        let founder = self.nodes[0].shape.listen.to_string();
        self.nodes[i].launch(&["--join", &founder, "--token", &token])?;
        let joined = wait::until("a node to join", START, || self.nodes_up() > i);
        joined.context(self.nodes[i].log_tail(20))
    }
}
