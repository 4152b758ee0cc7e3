//! A virtual IP on this machine, from the moment it takes the address until it has handed it over.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::announce::{Announcer, MacAddress, Message, MessageKind};
use super::forwarding::{Forwarding, Partner};
use super::{DesiredAddress, RENEW_INTERVAL, interface};

/// For this long after acquiring an address, the helper announces it on every reconciliation pass, because
/// announcements can be dropped.
const ANNOUNCE_BURST_DURATION: Duration = Duration::from_secs(6);
/// How long the previous holder keeps the address, so that its open connections can finish.
const HANDOVER_TIME: Duration = Duration::from_secs(30);
/// How long it keeps a reassigned address if it is not forwarding packets. This gives the new holder time to
/// announce the address, so that no new connection is refused.
const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(5);
/// Ends a takeover in which something other than the previous holder replies, such as a switch with an ARP cache.
const MAX_TAKEOVER_TIME: Duration = Duration::from_secs(35);
/// The new holder asks this often whether the previous one still has the address. It stops forwarding after
/// [`MAX_UNANSWERED_PROBES`] in a row, so that clients learn that their connections are gone.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const MAX_UNANSWERED_PROBES: u8 = 3;
/// If the new holder sends no probe for this long, it forwards nothing, so the previous one has no reason to stay.
const MAX_PROBE_PAUSE: Duration = Duration::from_secs(2);
/// How long a machine whose link has returned listens for the announcements of a new holder.
const LISTEN_TIME: Duration = RENEW_INTERVAL.saturating_mul(2);

enum Phase {
    /// The previous holder still has the address too.
    TakingOver {
        previous: MacAddress,
        probed_at: Instant,
        unanswered_probes: u8,
    },
    Holding,
    /// The address belongs to another machine, which is known once it has announced the address.
    HandingOver {
        since: Instant,
        next: Option<MacAddress>,
        probed_at: Instant,
        /// Whether the server has reassigned the address. If not, this machine has only seen another one announce it.
        is_reassigned: bool,
    },
}

pub(super) struct HeldAddress {
    ip: IpAddr,
    interface: String,
    announcer: Announcer,
    forwarding: Forwarding,
    phase: Phase,
    acquired_at: Instant,
    renewed_at: Option<Instant>,
    /// Set if another machine has used the address since the last pass, because neighbors may now send to it.
    is_contested: bool,
    /// Set while the address is off the interface, because the link was down.
    suspended_until: Option<Instant>,
}

impl HeldAddress {
    pub(super) fn acquire(ip: IpAddr, interface: Option<&str>, now: Instant) -> Result<Self, String> {
        let interface = interface::find_interface(ip, interface)?;
        let announcer = Announcer::open(ip, &interface)
            .map_err(|reason| format!("cannot announce the address on {}: {reason}", interface.name))?;
        let mut address = Self {
            ip,
            forwarding: Forwarding::new(ip, &interface.name),
            interface: interface.name,
            announcer,
            phase: Phase::Holding,
            acquired_at: now,
            renewed_at: None,
            is_contested: false,
            suspended_until: None,
        };
        address.take_over(now);
        Ok(address)
    }

    fn take_over(&mut self, now: Instant) {
        info!(ip = %self.ip, interface = self.interface, "acquiring address");
        self.acquired_at = now;
        self.phase = match self.announcer.find_other_holder() {
            Some(previous) => Phase::TakingOver { previous, probed_at: now, unanswered_probes: 0 },
            None => Phase::Holding,
        };
    }

    /// Updates the phase from the configuration and the packets of other machines, and returns whether the address
    /// stays on this machine.
    pub(super) fn update_phase(
        &mut self,
        desired: Option<&DesiredAddress>,
        is_confirmed: bool,
        now: Instant,
    ) -> bool {
        let Some(DesiredAddress::Virtual { interface, hold }) = desired else { return false };
        if interface.as_ref().is_some_and(|name| *name != self.interface) {
            return false;
        }
        let messages = self.announcer.receive();
        self.is_contested = messages.iter().any(|message| message.kind != MessageKind::Probe);
        let announcement = messages.iter().rfind(|message| message.kind == MessageKind::Announcement);
        let announced_by = announcement.map(|message| message.sender);
        match &mut self.phase {
            // An address that is assigned back needs no confirmation, because this machine still has it.
            Phase::HandingOver { is_reassigned, .. } if *hold && (is_confirmed || *is_reassigned) => {
                self.take_over(now);
            }
            Phase::HandingOver { since, next, probed_at, is_reassigned } => {
                (*next, *is_reassigned) = (announced_by.or(*next), !hold);
                if next.is_some_and(|sender| messages.contains(&Message { kind: MessageKind::Probe, sender }))
                {
                    *probed_at = now;
                }
                let do_both_forward = self.forwarding.is_active() && now < *probed_at + MAX_PROBE_PAUSE;
                return do_both_forward && now < *since + HANDOVER_TIME
                    || *is_reassigned && now < *since + ANNOUNCEMENT_WAIT;
            }
            _ if !hold || !is_confirmed && announced_by.is_some() => {
                info!(ip = %self.ip, "handing the address over");
                self.phase = Phase::HandingOver {
                    since: now,
                    next: announced_by,
                    probed_at: now,
                    is_reassigned: !hold,
                };
            }
            _ => self.watch_previous_holder(&messages, now),
        }
        true
    }

    fn watch_previous_holder(&mut self, messages: &[Message], now: Instant) {
        let Phase::TakingOver { previous, probed_at, unanswered_probes } = &mut self.phase else { return };
        if messages.contains(&Message { kind: MessageKind::Use, sender: *previous }) {
            *unanswered_probes = 0;
        }
        if now < *probed_at + PROBE_INTERVAL {
            return;
        }
        if now >= self.acquired_at + MAX_TAKEOVER_TIME || *unanswered_probes == MAX_UNANSWERED_PROBES {
            self.phase = Phase::Holding;
            // Neighbors may still send to the previous holder. Correct that even if the quorum was lost meanwhile.
            self.announcer.announce();
        } else {
            (*probed_at, *unanswered_probes) = (now, *unanswered_probes + 1);
            self.announcer.probe();
        }
    }

    pub(super) fn is_taking_over(&self) -> bool {
        matches!(self.phase, Phase::TakingOver { .. })
    }

    fn is_handing_over(&self) -> bool {
        matches!(self.phase, Phase::HandingOver { .. })
    }

    /// When its link returns, the kernel retransmits on old connections, and its ARP requests for them would draw the
    /// neighbors away from a new holder. So the address stays off the interface until it is known to have no other.
    fn update_suspension(&mut self, is_confirmed: bool, now: Instant) {
        if !is_confirmed && interface::is_link_down(&self.interface) {
            if self.suspended_until.replace(now + LISTEN_TIME).is_none() {
                info!(ip = %self.ip, interface = self.interface, "suspending address, because the link is down");
                self.remove_from_interface();
                self.renewed_at = None;
            }
        } else if !self.is_handing_over() {
            self.suspended_until.take_if(|until| is_confirmed || now >= *until);
        }
    }

    pub(super) fn renew_and_announce(&mut self, is_confirmed: bool, now: Instant) -> Result<(), String> {
        self.update_suspension(is_confirmed, now);
        if self.suspended_until.is_some() {
            self.forwarding.set(None, now);
            return Ok(());
        }
        // The rules must exist before the first announcement draws the previous holder's connections here.
        let partner = match self.phase {
            Phase::TakingOver { previous, .. } => Some(Partner::Previous(previous)),
            Phase::Holding => None,
            Phase::HandingOver { next, .. } => next.map(Partner::Next),
        };
        self.forwarding.set(partner, now);
        let is_renewal_due = self.renewed_at.is_none_or(|at| now >= at + RENEW_INTERVAL);
        if is_renewal_due {
            interface::renew_address(self.ip, &self.interface)?;
            self.renewed_at = Some(now);
        }
        // The previous holder also replies to neighbors, unseen by this machine.
        let is_urgent =
            self.is_contested || self.is_taking_over() || now < self.acquired_at + ANNOUNCE_BURST_DURATION;
        // Announce only if a quorum has confirmed the configuration. Otherwise, a machine that cannot receive
        // packets could draw traffic away from the address's new holder.
        if is_confirmed && !self.is_handing_over() && (is_renewal_due || is_urgent) {
            self.announcer.announce();
        }
        Ok(())
    }

    /// Gives the address up, and resets its connections unless it may return to this machine. Without a reset, a client
    /// that only receives would wait forever, and one with an idle connection would lose its next request.
    pub(super) fn release(&self, is_removed_from_cluster: bool) {
        if (is_removed_from_cluster || self.is_handing_over())
            && let Err(reason) = interface::reset_connections(self.ip)
        {
            warn!(ip = %self.ip, reason, "cannot reset the remaining connections");
        }
        self.remove_from_interface();
    }

    /// If this fails, the kernel drops the address when its lifetime expires.
    fn remove_from_interface(&self) {
        let _ = interface::remove(self.ip, &self.interface);
    }
}
