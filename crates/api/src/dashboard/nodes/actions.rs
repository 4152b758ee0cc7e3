//! The forms that add, drain, reboot and remove nodes.

use temps_core::model::NodeId;
use temps_core::nodes::removal;
use temps_core::text::parse::duration;
use temps_wire::proto::{
    CordonNodeRequest, CreateJoinTokenRequest, DrainNodeRequest, GetNodeRequest, Node, RebootNodeRequest,
    RemoveNodeRequest, UncordonNodeRequest,
};
use temps_wire::wording::machine;

use super::NODES_PATH;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, for_page, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::refusal::rejection_status;

form! {
    pub(super) struct CreateJoinToken() {
        ttl: String = Field::text("Valid for").value("1h".to_owned()).about(&["valid for"]),
        uses: u32 = Field::text("Number of machines").value(1).about(&["machines"]),
    } => Button::main("Create join token")
}

impl Action for CreateJoinToken {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let ttl_ms =
            duration::parse(&self.ttl).map_err(|error| Refusal::of_field("ttl", error.to_string()))?;
        // The API would treat zero as unset.
        for (name, value) in [("ttl", ttl_ms), ("uses", self.uses.into())] {
            if value == 0 {
                return Err(Refusal::of_field(name, "Enter a value greater than zero."));
            }
        }
        let request = CreateJoinTokenRequest { ttl_ms, uses: self.uses };
        let token = session.call(Operations::create_join_token, request).await?.token;
        let state = session.context.ledger.state();
        let address = state.nodes.get(&session.context.ledger.node()).map_or("", |node| &node.control_addr);
        let summary = machine::join_token_summary(ttl_ms, self.uses);
        let place = if self.uses == 1 { "the new machine" } else { "each new machine" };
        Ok(Done::Secret {
            title: format!("{summary}. Run this on {place}, with your usual server options"),
            secret: format!("temps server --join {address} --token {token}"),
        })
    }
}

form! {
    pub(super) struct CordonNode(node: &Node) {
        node: u64 = Field::hidden(node.id),
    } => Button::new("Cordon").explained("Place no new instances on this node")
}

impl Action for CordonNode {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let name = find(session, self.node).await?.name;
        let request = CordonNodeRequest { node: self.node };
        let response = session.call(Operations::cordon_node, request).await?;
        let text = format!(
            "{name} is cordoned: no new instances are placed on it, and existing instances keep running."
        );
        Ok(Done::unless(response.no_change, text))
    }
}

form! {
    /// Also cancels a drain or a reboot, so it carries which of them the page showed.
    pub(super) struct UncordonNode(node: &Node) {
        node: u64 = Field::hidden(node.id),
        was_draining: bool = Field::hidden(node.draining),
        was_rebooting: bool = Field::hidden(node.rebooting),
    } => Button::new(if node.rebooting { "Cancel reboot" } else { "Uncordon" })
        .explained("Let this node accept new instances again")
}

impl Action for UncordonNode {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let node = find(session, self.node).await?;
        if (node.draining && !self.was_draining) || (node.rebooting && !self.was_rebooting) {
            return Err(Refusal::outdated(format!("{} is now {}", node.name, machine::status(&node))));
        }
        let request = UncordonNodeRequest { node: self.node };
        let response = session.call(Operations::uncordon_node, request).await?;
        Ok(Done::unless(response.no_change, format!("{} accepts new instances again.", node.name)))
    }
}

form! {
    pub(super) struct DrainNode(node: &Node) {
        node: u64 = Field::hidden(node.id),
    } => Button::danger("Drain").named(format!("Drain {}", node.name))
}

impl Action for DrainNode {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let question = Question::new(format!("Drain {}", find(session, self.node).await?.name))
            .detail("Its instances move to other nodes, and it gets no new ones until you uncordon it.")
            .detail("An application with volumes on this node pauses while its data moves.");
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let name = find(session, self.node).await?.name;
        let request = DrainNodeRequest { node: self.node };
        let response = session.call(Operations::drain_node, request).await?;
        Ok(Done::unless(response.no_change, format!("The drain of {name} has started.")))
    }
}

form! {
    pub(super) struct RebootNode(node: &Node) {
        node: u64 = Field::hidden(node.id),
    } => Button::danger("Reboot").named(format!("Reboot {}", node.name))
}

impl Action for RebootNode {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let question = Question::new(format!("Drain and reboot {}", find(session, self.node).await?.name))
            .detail("Its instances move to other nodes before its machine reboots.");
        Ok(Some(match session.context.ledger.state().nodes.len() {
            0..3 => question.detail("The cluster has no quorum until the node is back."),
            _ => question,
        }))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let name = find(session, self.node).await?.name;
        let request = RebootNodeRequest { node: self.node, force: false };
        let response = session.call(Operations::reboot_node, request).await?;
        Ok(Done::unless(response.no_change, format!("{name} reboots as soon as it is drained.")))
    }
}

/// Whether a node can be removed now.
pub(super) enum Removal {
    Safe,
    /// Only a forced removal is possible, for this reason.
    LosesData(String),
    Refused(String),
}

impl Removal {
    pub(super) fn of(session: &Session, node: u64) -> Self {
        let state = session.context.ledger.state();
        let obstacle = |force| {
            let rejection = removal::check(&state, NodeId(node), force).err()?;
            Some(format!("{}.", for_page(rejection_status(&rejection).message()).trim_end_matches('.')))
        };
        match (obstacle(true), obstacle(false)) {
            (Some(reason), _) => Self::Refused(reason),
            (None, Some(reason)) => Self::LosesData(reason),
            (None, None) => Self::Safe,
        }
    }
}

form! {
    pub(super) struct RemoveNode(node: &Node, force: bool) {
        node: u64 = Field::hidden(node.id),
        /// A repeated request finds no node to take the name from.
        name: String = Field::hidden(node.name.clone()),
        force: bool = Field::hidden(force),
    } => match force {
        true => Button::danger("Remove and lose data").folded("Force the removal"),
        false => Button::danger("Remove permanently"),
    }
}

impl Action for RemoveNode {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let prompt = machine::removal_prompt(&find(session, self.node).await?);
        let (title, warning) = prompt.split_once('?').unwrap_or((&prompt, ""));
        let mut question = Question::new(title).detail(format!("This cannot be undone.{warning}"));
        if let (true, Removal::LosesData(reason)) = (self.force, Removal::of(session, self.node)) {
            question = question.detail(machine::DATA_LOSS_WARNING.trim()).detail(reason);
        }
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RemoveNodeRequest { node: self.node, force: self.force };
        session.call(Operations::remove_node, request).await?;
        Ok(Done::new(format!("{} was removed from the cluster.", self.name)).at(NODES_PATH))
    }
}

async fn find(session: &Session, node: u64) -> Result<Node, Refusal> {
    Ok(session.call(Operations::get_node, GetNodeRequest { node }).await?.node.unwrap_or_default())
}
