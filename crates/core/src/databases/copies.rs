//! Which copies of a database may lead, stop or leave.

use super::{DatabaseView, is_alive, patroni};
use crate::model::{
    ClusterState, CopyId, CopyStatus, DatabaseEngine, DatabasePart, InstanceGroup, Node, NodeId,
};
use crate::nodes::capacity;
use crate::nodes::eligibility::{Purpose, Requirements};
use crate::sort;

/// A standby that is further behind would hold up commits if it became the synchronous one.
const MAX_CANDIDATE_LAG: u64 = 64 << 20;

/// Returns the nodes that accept new containers.
pub(crate) fn available_nodes(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state.nodes.values().filter(|n| Requirements::CONTAINER.fits(n, Purpose::Start) && !n.unreachable)
}

impl<'a> DatabaseView<'a> {
    #[must_use]
    pub fn node(self, copy: CopyId) -> Option<&'a Node> {
        self.state.nodes.get(&self.database.copies.get(&copy)?.node)
    }

    pub(crate) fn copy_ids(self) -> impl Iterator<Item = CopyId> + use<'a> {
        self.database.copies.keys().copied()
    }

    /// Returns a copy's replication position: its timeline (PostgreSQL) or epoch (Valkey), and its offset.
    #[must_use]
    pub fn position(self, copy: CopyId) -> Option<(u64, u64)> {
        match self.database.settings.engine {
            DatabaseEngine::Postgres => patroni::position(self.store, copy),
            DatabaseEngine::Valkey => self.store.positions.get(&copy).copied(),
        }
    }

    /// Returns how many bytes a standby is behind the primary.
    #[must_use]
    pub fn lag(self, copy: CopyId) -> Option<u64> {
        let (_, primary) = self.position(self.database.primary().filter(|id| *id != copy)?)?;
        Some(primary.saturating_sub(self.position(copy)?.1))
    }

    /// Whether a copy may take the leader lock, and so become the primary.
    #[must_use]
    pub fn may_lead(self, copy: CopyId) -> bool {
        self.database.promotable.contains(&copy) && !self.is_cut_off(copy)
    }

    /// Returns the value to store when a copy writes `value` to its member key.
    ///
    /// PostgreSQL reports a standby as streaming during each attempt to connect, even if every attempt fails. That would
    /// hide a stuck standby, so the report counts only once the standby has advanced or caught up. Patroni repeats it.
    #[must_use]
    pub fn verify_member(self, copy: CopyId, value: String) -> String {
        if self.database.status_of(copy) == CopyStatus::Streaming
            || patroni::member_status(&value) != CopyStatus::Streaming
        {
            return value;
        }
        let is_proven = patroni::parse_position(&value).is_some_and(|(timeline, offset)| {
            let primary = self.database.primary().and_then(|id| patroni::position(self.store, id));
            primary.is_some_and(|(newest, end)| timeline == newest && offset >= end)
                || patroni::position(self.store, copy).is_some_and(|(_, before)| offset > before)
        });
        if is_proven { value } else { patroni::as_disconnected(&value) }
    }

    /// Whether a standby is expected to be streaming from the primary. False if there is an external reason
    /// why it cannot, such as a degraded node or a full disk.
    #[must_use]
    pub fn should_stream(self, copy: CopyId) -> bool {
        let primary_node = self.database.primary().filter(|id| *id != copy).and_then(|id| self.node(id));
        primary_node.is_some_and(|node| node.degraded.is_none())
            && self.node(copy).is_some_and(|node| node.degraded.is_none() && !node.cordoned)
            && self.database.status_of(copy) != CopyStatus::Down
            && !self.is_disk_full(copy)
    }

    /// Returns why a standby is stuck, as its own container has reported.
    pub(crate) fn stall(self, copy: CopyId) -> Option<&'a str> {
        let reason = self.report(DatabasePart::Copy(copy))?.failure.as_deref();
        reason.filter(|_| self.should_stream(copy) && !self.database.is_healthy(copy))
    }

    /// Returns the primary's timeline if a disconnected standby is on another, and so may need a rewind.
    #[must_use]
    pub fn awaited_timeline(self, copy: CopyId) -> Option<u64> {
        if self.database.status_of(copy) != CopyStatus::Disconnected {
            return None;
        }
        let (timeline, _) = patroni::position(self.store, self.database.primary()?)?;
        let (own, _) = patroni::position(self.store, copy)?;
        (own != timeline).then_some(timeline)
    }

    /// Returns the best node that can run the image, skipping those for which `is_excluded` is true.
    pub(crate) fn pick_node(self, is_excluded: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let state = self.state;
        let artifact = self.image()?.artifact.as_ref()?;
        let rank = |n: &&Node| {
            let fits = capacity::has_free_memory(
                n,
                capacity::reserved_memory(state, n.id),
                self.database.settings.memory,
            );
            let zone = n.facts.labels.get("zone");
            let in_zone = self
                .copy_ids()
                .filter_map(|id| self.node(id))
                .filter(|other| other.facts.labels.get("zone") == zone);
            (!fits, in_zone.count(), state.instances.count(InstanceGroup::ByNode(n.id)), n.id)
        };
        let requirements = Requirements { artifact: Some(artifact), ..Requirements::CONTAINER };
        available_nodes(state)
            .filter(|n| requirements.fits(n, Purpose::Start) && !is_excluded(n.id))
            .min_by_key(rank)
            .map(|n| n.id)
    }

    /// Returns the node for a further copy.
    pub(crate) fn spare_node(self) -> Option<NodeId> {
        self.pick_node(|node| self.database.copies.values().any(|copy| copy.node == node))
    }

    /// Whether a copy still has a session although the instance that opened it has stopped.
    pub(crate) fn has_dead_session(self, copy: CopyId) -> bool {
        let session = self.database.copies.get(&copy).and_then(|copy| copy.session);
        session.is_some_and(|session| !self.state.instances.get(&session.instance).is_some_and(is_alive))
    }

    /// Whether a copy must not have the lock, because most edges cannot reach it and another copy could lead.
    pub(crate) fn is_cut_off(self, copy: CopyId) -> bool {
        let is_reachable = |id: CopyId| self.node(id).is_some_and(|node| !node.unreachable);
        let can_lead = |id: &CopyId| is_reachable(*id) && self.database.status_of(*id) != CopyStatus::Down;
        !is_reachable(copy) && self.database.promotable.iter().any(can_lead)
    }

    pub(crate) fn is_disk_full(self, copy: CopyId) -> bool {
        self.report(DatabasePart::Copy(copy))
            .and_then(|report| report.disk)
            .is_some_and(|disk| disk.is_full())
    }

    /// Whether a copy should hand its role to another.
    pub(crate) fn is_leaving(self, copy: CopyId) -> bool {
        self.node(copy).is_none_or(|node| node.draining) || self.is_disk_full(copy)
    }

    /// Whether a copy is not meant to run.
    #[must_use]
    pub fn is_stopped(self, copy: CopyId) -> bool {
        self.environment(DatabasePart::Copy(copy)).is_none_or(|e| !e.status.is_active())
    }

    /// Whether a copy streams from the primary, and no restart of it is under way.
    #[must_use]
    pub fn is_steady_standby(self, copy: CopyId) -> bool {
        let part = DatabasePart::Copy(copy);
        let current = self.environment(part).filter(|e| e.status.is_active()).and_then(|e| e.current);
        self.database.status_of(copy) == CopyStatus::Streaming
            && self.instance(part).is_some_and(|i| i.is_active() && Some(i.release) == current)
    }

    /// Returns the standbys that could take over a role, the synchronous one first.
    #[must_use]
    pub fn candidates(self) -> Vec<CopyId> {
        let is_candidate = |id: &CopyId| {
            self.is_steady_standby(*id)
                && !self.is_leaving(*id)
                && !self.is_cut_off(*id)
                && self.lag(*id).is_some_and(|lag| lag <= MAX_CANDIDATE_LAG)
        };
        let mut candidates: Vec<_> = self.copy_ids().filter(is_candidate).collect();
        sort::by_key(&mut candidates, |id| !self.database.promotable.contains(id));
        candidates
    }

    /// Whether Patroni should make another standby the synchronous one, so that this one can stop or the other lead.
    #[must_use]
    pub fn avoids_synchronous_role(self, copy: CopyId) -> bool {
        let is_outdated = |id| self.is_outdated(DatabasePart::Copy(id));
        let is_preferred = |other: CopyId| match self.database.switch {
            Some(switch) => other == switch.to && copy != switch.from,
            None => self.is_leaving(copy) || is_outdated(copy) && !is_outdated(other),
        };
        // A single copy gives up its standbys itself, which shows that it is alive before they are deleted.
        let is_surplus = self.database.settings.copies == 1
            && self.database.switch.is_none()
            && self.database.primary().is_some_and(|primary| !self.is_leaving(primary));
        self.database.lock_holder != Some(copy)
            && (is_surplus || self.candidates().into_iter().any(|other| other != copy && is_preferred(other)))
    }

    /// Whether a copy can stop without holding up a commit.
    pub(crate) fn is_dispensable(self, copy: CopyId) -> bool {
        let database = self.database;
        // A Valkey standby may stop as long as the other standby is streaming and is not being restarted.
        // Either standby can be promoted, and either can acknowledge a write.
        if !database.is_postgres() && database.is_strict {
            return database.primary().is_some_and(|primary| primary != copy)
                && database.promotable.iter().any(|id| *id != copy && self.is_steady_standby(*id));
        }
        let has_other_standby =
            || database.synchronous_standby().is_some_and(|id| self.is_steady_standby(id));
        database.primary().is_some_and(|primary| primary != copy)
            && !database.promotable.contains(&copy)
            && (!database.is_strict || has_other_standby())
    }

    /// Whether the copies on other nodes suffice for a primary and its synchronous standby.
    pub(crate) fn can_spare(self, copy: CopyId) -> bool {
        let others = self.copy_ids().filter(|id| *id != copy).filter_map(|id| self.node(id));
        others.filter(|node| node.is_up_and_not_draining()).count() >= self.database.settings.copies.min(2)
    }

    /// Whether a copy on another node is known to have every confirmed write.
    pub(crate) fn survives_without(self, node: NodeId) -> bool {
        self.database.primary().and_then(|id| self.node(id)).is_some_and(|other| other.id != node)
    }
}
