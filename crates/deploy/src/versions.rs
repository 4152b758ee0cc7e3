//! Compares the client's version with the nodes' versions, and says which side to upgrade.
//!
//! A node rejects operations that it does not know, but ignores unknown fields. A node of version 0.17 would
//! give a private application a public address, so the client checks before it sends such a field.

use temps_core::command::LOG_FORMAT;
use temps_core::model::{Source, Spec};
use temps_core::version::{major_minor, new_feature, supported_by};
use temps_wire::client::Client;
use temps_wire::proto::Node;

use crate::connection::fetch_nodes;
use crate::exit::{Code, Failure};
use crate::screen::escape;

const CLIENT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Fails unless every node supports `feature`, which version 0.17 lacks.
pub async fn require(client: &Client, feature: &str) -> Result<(), Failure> {
    check(&fetch_nodes(client).await?, feature)
}

/// Fails unless every node supports all settings of a release.
pub(crate) async fn require_for_release(
    client: &Client,
    source: &Source,
    spec: &Spec,
) -> Result<(), Failure> {
    match new_feature(source, spec) {
        Some(feature) => require(client, feature).await,
        None => Ok(()),
    }
}

fn check(nodes: &[Node], feature: &str) -> Result<(), Failure> {
    let old_nodes = describe(nodes.iter().filter(|node| supported_by(&node.version) < LOG_FORMAT));
    if old_nodes.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{feature} needs temps 0.18 or newer, but these nodes run an older version of temps: {old_nodes}; upgrade them first"
    );
    Err(Failure::new(Code::Conflict, message))
}

/// Returns advice if the client and the nodes differ in more than their patch version.
pub fn advice(nodes: &[Node]) -> Option<String> {
    let client = major_minor(CLIENT_VERSION)?;
    let newer = describe(nodes.iter().filter(|node| major_minor(&node.version).is_some_and(|v| v > client)));
    let older = describe(nodes.iter().filter(|node| major_minor(&node.version).is_some_and(|v| v < client)));
    if !newer.is_empty() {
        Some(format!(
            "this client ({CLIENT_VERSION}) is older than {newer}; upgrade the client to use all their features"
        ))
    } else if !older.is_empty() {
        Some(format!(
            "this client ({CLIENT_VERSION}) is newer than {older}; upgrade the nodes to use all its features"
        ))
    } else {
        None
    }
}

fn describe<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    escape(&nodes.map(|node| format!("{} ({})", node.name, node.version)).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Node;

    use super::{CLIENT_VERSION, advice, check};

    fn nodes(versions: &[&str]) -> Vec<Node> {
        let node = |(n, version): (u32, &&str)| Node {
            name: format!("n{n}"),
            version: (*version).to_owned(),
            ..Node::default()
        };
        (1..).zip(versions).map(node).collect()
    }

    #[test]
    fn names_the_side_to_upgrade() {
        assert_eq!(advice(&nodes(&[CLIENT_VERSION, ""])), None);
        assert!(
            advice(&nodes(&[CLIENT_VERSION, "0.7.0"]))
                .unwrap()
                .contains("newer than n2 (0.7.0); upgrade the nodes")
        );
        assert!(
            advice(&nodes(&["99.0.0", "0.7.0"]))
                .unwrap()
                .contains("older than n1 (99.0.0); upgrade the client")
        );
    }

    #[test]
    fn refuses_a_feature_that_a_node_would_ignore() {
        assert!(check(&nodes(&[CLIENT_VERSION, "99.0.0"]), "--flag").is_ok());
        assert_eq!(
            check(&nodes(&["0.17.0", CLIENT_VERSION]), "--flag").unwrap_err().message,
            "--flag needs temps 0.18 or newer, but these nodes run an older version of temps: n1 (0.17.0); upgrade them first"
        );
    }
}
