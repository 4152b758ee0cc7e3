//! `temps nodes rm`: permanently removes a node from the cluster.

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{Node, RemoveNodeRequest};
use temps_wire::wording::machine;

use super::super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

pub(super) async fn remove(
    console: &mut Console,
    node: &Node,
    force: bool,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let client = console.client()?;
    console.confirm(&confirmation_prompt(node, force), consent)?;
    let response = client.send(&RemoveNodeRequest { node: node.id, force }, Api::remove_node).await?;
    console.print_with_hint(
        &json!({ "node": node.name, "removed": true, "no_change": response.no_change }),
        &format!("{} was removed.", escape(&node.name)),
        "The Temps server on that node will exit automatically. The machine can join again with an empty data directory.",
    )
}

fn confirmation_prompt(node: &Node, force: bool) -> String {
    let warning = if force { machine::DATA_LOSS_WARNING } else { "" };
    format!("{}{warning}", escape(&machine::removal_prompt(node)))
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Node;

    use super::confirmation_prompt;

    #[test]
    fn prompt_explains_consequences() {
        let node = Node { name: "n2".to_owned(), status: "up".to_owned(), ..Node::default() };
        assert_eq!(confirmation_prompt(&node, false), "Permanently remove n2 from the cluster?");
        assert_eq!(
            confirmation_prompt(&Node { status: "lost".to_owned(), ..node }, true),
            "Permanently remove n2 from the cluster? If the node comes back, its instances will be stopped. Data stored only on this node will be lost."
        );
    }
}
