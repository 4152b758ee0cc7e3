//! Compares the client's version with the nodes' versions, and says which side to upgrade.
//!
//! A node rejects operations that it does not know, but ignores unknown fields. An old node would deploy a
//! password-protected site without its password, so the client checks before it sends such a field.

use temps_core::model::{Source, Spec};
use temps_core::version::{self, first_supporting, major_minor, supported_by};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{GetDefaultsRequest, Node};

use crate::connection::fetch_nodes;
use crate::exit::{Code, Failure};
use crate::screen::{Screen, escape};

const CLIENT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Fails unless every node supports the log format that came with `feature`.
pub async fn require(
    screen: &mut Screen,
    client: &Client,
    format: u16,
    feature: &str,
) -> Result<(), Failure> {
    if format == version::FIRST_FORMAT {
        return Ok(());
    }
    let nodes = fetch_nodes(client).await?;
    if let Some(message) = unsupported(&nodes, format, feature) {
        return Err(Failure::new(Code::Conflict, message));
    }
    // If a node's version is unknown, warn instead of failing. Older nodes hide their version from
    // project-scoped tokens.
    if let Some((major, minor)) = first_supporting(format)
        && nodes.iter().any(|node| node.version.is_empty())
    {
        screen.warn(&format!(
            "{feature} is ignored by temps before {major}.{minor}, and these older nodes do not show their version to this token; upgrade the nodes"
        ));
    }
    Ok(())
}

/// Fails unless every node supports all settings of a release.
pub(crate) async fn require_for_release(
    screen: &mut Screen,
    client: &Client,
    source: &Source,
    spec: &Spec,
) -> Result<(), Failure> {
    // A cluster that ignores the commit, the origin or `public = true` still deploys the same release.
    let mut spec = Spec { commit: None, origin: None, ..spec.clone() };
    spec.routes.public.take_if(|is_public| *is_public);
    let feature = version::newest_feature(source, &spec);
    require(screen, client, feature.format, feature.name).await
}

/// Returns whether the cluster can store the defaults against overload. In a log format before 21, they would be
/// refused, or would switch the format and so rule out a downgrade.
pub(crate) async fn stores_overload_defaults(
    client: &Client,
    request: &GetDefaultsRequest,
) -> Result<bool, Failure> {
    match client.send(request, Api::get_defaults).await {
        Ok(response) => Ok(response.overload),
        Err(
            error @ (ClientError::Unreachable { .. }
            | ClientError::NoQuorum { .. }
            | ClientError::Unauthenticated { .. }),
        ) => Err(error.into()),
        // Nodes before 0.16 lack this call. After any other error, such as a missing permission, the caller's next
        // request fails for the same reason, with a more precise message.
        Err(_) => Ok(false),
    }
}

/// Returns an error message that lists the nodes that are too old for `feature`, which requires log format
/// `format`. Returns `None` if all nodes support that format.
pub fn unsupported(nodes: &[Node], format: u16, feature: &str) -> Option<String> {
    let old_nodes = describe(nodes.iter().filter(|node| supported_by(&node.version) < format));
    let (major, minor) = first_supporting(format).filter(|_| !old_nodes.is_empty())?;
    Some(format!(
        "{feature} needs temps {major}.{minor} or newer, but these nodes run an older version of temps: {old_nodes}; upgrade them first"
    ))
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
    use temps_core::version::{MACHINES_FORMAT, SECRETS_FORMAT};
    use temps_wire::proto::Node;

    use super::{CLIENT_VERSION, advice, unsupported};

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
        let nodes = nodes(&["0.7.0", CLIENT_VERSION, "99.0.0"]);
        assert_eq!(unsupported(&nodes, SECRETS_FORMAT, "--flag"), None);
        assert_eq!(
            unsupported(&nodes, MACHINES_FORMAT, "--flag").unwrap(),
            "--flag needs temps 0.10 or newer, but these nodes run an older version of temps: n1 (0.7.0); upgrade them first"
        );
    }
}
