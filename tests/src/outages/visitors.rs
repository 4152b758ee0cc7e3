//! The load during a trial.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::{SINGLE, Site, TRIPLE};
use crate::load::{Kind, Load, Mix, Shot, Target};
use crate::trouble::Result;

/// Visitors of both applications through some edges, and new connections to the virtual IP.
pub(super) struct Visitors {
    started: Instant,
    triple: Load,
    single: Load,
    virtual_ip: Load,
    fault: Duration,
    /// When an edge was away on purpose, so that nobody would have been sent there.
    absences: Vec<(String, Range<Duration>)>,
}

/// Every request, with times since the load began.
pub(super) struct Visits {
    pub(super) fault: Duration,
    pub(super) triple: Vec<Shot>,
    pub(super) single: Vec<Shot>,
    pub(super) virtual_ip: Vec<Shot>,
}

impl Visitors {
    pub(super) fn start(site: &Site, edges: &[usize]) -> Self {
        let load = |targets, project: &str, rates: &[_]| {
            Load::start(targets, Mix::of(&format!("{project}.localhost"), rates.to_vec()))
        };
        let edges = || site.cluster.edges_of(edges);
        let virtual_ip = Target { name: "the virtual IP".to_owned(), address: site.virtual_ip };
        Self {
            started: Instant::now(),
            triple: load(
                edges(),
                TRIPLE,
                &[(Kind::Fresh, 10.0), (Kind::KeepAlive, 10.0), (Kind::Count, 10.0)],
            ),
            single: load(edges(), SINGLE, &[(Kind::Fresh, 7.0), (Kind::Post, 3.0)]),
            virtual_ip: load(vec![virtual_ip], TRIPLE, &[(Kind::Fresh, 10.0)]),
            fault: Duration::ZERO,
            absences: Vec::new(),
        }
    }

    /// The fault has just begun.
    pub(super) fn note_fault(&mut self) {
        self.fault = self.started.elapsed();
    }

    /// An edge was out of service from `since` until now.
    pub(super) fn note_absence(&mut self, edge: &str, since: Instant) {
        self.absences.push((edge.to_owned(), since - self.started..self.started.elapsed()));
    }

    pub(super) fn stop(self) -> Result<Visits> {
        let is_absent = |shot: &Shot| {
            self.absences.iter().any(|(edge, time)| *edge == shot.edge && time.contains(&shot.sent))
        };
        let end =
            |load: Load| load.end().map(|shots| shots.into_iter().filter(|shot| !is_absent(shot)).collect());
        Ok(Visits {
            fault: self.fault,
            triple: end(self.triple)?,
            single: end(self.single)?,
            virtual_ip: end(self.virtual_ip)?,
        })
    }
}
