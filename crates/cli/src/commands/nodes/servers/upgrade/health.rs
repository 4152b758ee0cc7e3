//! Health checks that run before and after each node's upgrade.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use temps_core::problems::ProblemKind;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    ClusterStatusResponse, EnvironmentStatus, ListDatabasesRequest, Node, StatusRequest,
};
use temps_wire::states::{DatabaseState, NodeState, Standing};

use crate::commands::nodes::servers::api;
use crate::exit::Failure;

/// Maximum number of applications that are checked with an HTTP request to the node's own edge proxy.
const MAX_PAGES: usize = 10;

/// Returns the faults that block an upgrade. Each key names what is affected, such as a database, and its
/// value describes the fault.
pub(crate) async fn faults(cluster: &Client) -> Result<BTreeMap<String, String>, Failure> {
    let mut faults = BTreeMap::new();
    if !api::status(cluster).await?.quorum {
        faults.insert("the cluster".to_owned(), "the cluster has no quorum".to_owned());
    }
    // Check the databases and their copies (primary and standbys) directly. The cluster reports no problem
    // for a database while it is being changed, even if no standby could take over.
    for database in cluster.send(&ListDatabasesRequest {}, Api::list_databases).await?.databases {
        let subject = format!("the database {}", database.name);
        for copy in database.copies.iter().filter(|copy| !copy.is_healthy()) {
            let subject = format!("{} of {subject}", copy.name);
            faults.insert(subject.clone(), format!("{subject} is {}", copy.role));
        }
        if database.state() != Some(DatabaseState::Ready) {
            faults.insert(subject.clone(), format!("{subject} is {}", database.state));
        }
    }
    let conditions = cluster.send(&StatusRequest::default(), Api::status).await?.conditions;
    let blocking = conditions.into_iter().filter(|c| c.kind().is_some_and(ProblemKind::blocks_upgrade));
    faults.extend(blocking.map(|condition| (condition.subject, condition.text)));
    Ok(faults)
}

/// Fails if the cluster would lose its quorum while the server of `node` restarts. Clusters of fewer than
/// three nodes are exempt, because any restart makes them lose the quorum.
pub(super) fn check_can_restart(status: &ClusterStatusResponse, node: &Node) -> Result<(), Failure> {
    let others_up = status
        .nodes
        .iter()
        .filter(|other| other.id != node.id && other.status() == Some(NodeState::Up))
        .count();
    if status.nodes.len() >= 3 && others_up <= status.nodes.len() / 2 {
        return Err(Failure::other(
            "another node is down, so a restart would cost the quorum; bring it back, or remove it",
        ));
    }
    Ok(())
}

/// Returns the pages to request from the edge proxy of `node`. Each entry is a URL, a space, and the local
/// address to connect to. The first entry is the edge's own health endpoint.
pub(super) async fn pages(cluster: &Client, node: &Node) -> Result<Vec<String>, Failure> {
    let Ok(mut http) = node.edge_http.parse::<SocketAddr>() else { return Ok(Vec::new()) };
    if http.ip().is_unspecified() {
        http.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let applications = applications(cluster).await?;
    let hosts = applications
        .iter()
        .filter_map(|application| application.hosts.iter().find(|host| !host.starts_with('*')));
    let mut pages = vec![format!("http://localhost/.well-known/temps/health {http}")];
    for host in hosts.take(MAX_PAGES) {
        pages.push(format!("http://{host}/ {http}"));
        pages.extend(
            (http.port() == 80).then(|| format!("https://{host}/ {}", SocketAddr::new(http.ip(), 443))),
        );
    }
    Ok(pages)
}

/// Returns the applications to check. Omits previews, because any branch can break its preview, and a request
/// would wake a sleeping preview.
async fn applications(cluster: &Client) -> Result<Vec<EnvironmentStatus>, Failure> {
    let mut environments = cluster.send(&StatusRequest::default(), Api::status).await?.environments;
    environments.retain(|environment| !environment.preview && environment.standing() == Some(Standing::Open));
    Ok(environments)
}
