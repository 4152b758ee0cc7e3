//! What visitors and the operator saw in a trial, and whether that is what Temps promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::visitors::Visits;
use super::{Fault, SINGLE, Site, TRIPLE, Trial};
use crate::deployment::text;
use crate::load::{Cause, Kind, Shot};

/// A request that takes longer has had to repeat its first packet, or has waited for an instance.
const PROMPT: Duration = Duration::from_secs(1);
/// An application that keeps its visitors waiting for longer than this many seconds is down.
const OUTAGE: f64 = 10.0;

/// What [`Outcome::cells`] holds.
const COLUMNS: [&str; 10] = [
    "fault",
    "machine",
    "failed GETs",
    "slowest GET",
    "failed POSTs",
    "virtual IP back after",
    "virtual IP: refused, cut",
    "single instance: longest gap, failed",
    "on three machines after",
    "notified",
];

/// The result of a trial. Times are in seconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Outcome {
    fault: &'static str,
    victim: &'static str,
    /// The requests for the three instances through the surviving edges.
    gets: usize,
    failed_gets: usize,
    slowest_get: f64,
    posts: usize,
    failed_posts: usize,
    /// From the fault until the last POST that failed was sent.
    last_failed_post: f64,
    /// From the fault until new connections to the virtual IP succeed at once, if its holder was lost.
    virtual_ip_back: Option<f64>,
    /// Connections to the virtual IP that could not be made, and those that were open when it moved.
    virtual_ip_refused: usize,
    virtual_ip_cut: usize,
    /// The longest time without a response from the single instance.
    single_gap: f64,
    single_failed: usize,
    /// From the repair until three machines have instances.
    spread: f64,
    /// How many notifications of each topic arrived, apart from those about deployments.
    notified: BTreeMap<String, usize>,
    /// Promises that were broken, however fast the machine is.
    pub failures: Vec<String>,
    /// Time limits that were exceeded.
    pub missed_limits: Vec<String>,
}

impl Outcome {
    pub(super) fn of(trial: Trial, site: &Site, visits: &Visits, spread: Duration) -> Self {
        let since_fault =
            |time: Option<Duration>| time.unwrap_or_default().saturating_sub(visits.fault).as_secs_f64();
        let (posts, gets): (Vec<_>, Vec<_>) = visits.triple.iter().partition(|shot| shot.kind == Kind::Count);
        let is_refused = |shot: &&Shot| {
            shot.miss().is_some_and(|miss| matches!(miss.cause, Cause::Connect | Cause::Platform))
        };
        let disturbed =
            visits.virtual_ip.iter().filter(|shot| shot.miss().is_some() || shot.latency > PROMPT);
        let refused = visits.virtual_ip.iter().filter(is_refused).count();
        let mut outcome = Self {
            fault: trial.fault.name(),
            victim: if trial.on_leader { "leader" } else { "follower" },
            gets: gets.len(),
            failed_gets: failed(gets.iter().copied()).count(),
            slowest_get: gets.iter().map(|shot| shot.latency).max().unwrap_or_default().as_secs_f64(),
            posts: posts.len(),
            failed_posts: failed(posts.iter().copied()).count(),
            last_failed_post: since_fault(failed(posts.iter().copied()).map(|shot| shot.sent).max()),
            virtual_ip_back: trial
                .fault
                .loses_machine()
                .then(|| since_fault(disturbed.map(|shot| shot.sent).max())),
            virtual_ip_refused: refused,
            virtual_ip_cut: failed(&visits.virtual_ip).count() - refused,
            single_gap: longest_gap(&visits.single).as_secs_f64(),
            single_failed: failed(&visits.single).count(),
            spread: spread.as_secs_f64(),
            ..Self::default()
        };
        for notice in site.all_notices().iter().filter(|notice| notice["deployment"].is_null()) {
            *outcome.notified.entry(text(notice, "topic")).or_default() += 1;
        }
        outcome.check_requests(trial.fault, site, visits);
        outcome.check_notifications(trial.fault, site);
        outcome.check_limits(trial.fault);
        outcome
    }

    fn check_requests(&mut self, fault: Fault, site: &Site, visits: &Visits) {
        let may_lose_posts = !fault.is_orderly() && fault != Fault::FrozenEngine;
        let mut lost: Vec<_> =
            failed(&visits.triple).filter(|shot| shot.kind != Kind::Count || !may_lose_posts).collect();
        if !may_lose_posts {
            lost.extend(failed(&visits.single));
            lost.extend(
                failed(&visits.virtual_ip)
                    .filter(|shot| shot.miss().is_some_and(|miss| miss.cause != Cause::Reset)),
            );
        }
        self.failures.extend(lost.iter().take(10).map(ToString::to_string));
        let mut seen = BTreeSet::new();
        for line in site.received.lines() {
            let number = line.split_whitespace().next().unwrap_or_default().to_owned();
            if !seen.insert(number) {
                self.failures.push(format!("a POST was received twice: {line}"));
            }
        }
        if seen.len() < self.posts - self.failed_posts {
            self.failures.push(format!("only {} POSTs were received", seen.len()));
        }
    }

    fn check_notifications(&mut self, fault: Fault, site: &Site) {
        let is_down =
            |project: &str| site.notices("app_down").iter().any(|notice| notice["project"] == project);
        if !is_down(SINGLE) && (self.single_gap > OUTAGE || fault == Fault::HungInstance) {
            self.failures.push("nobody was notified of the single instance's outage".to_owned());
        }
        if is_down(TRIPLE) || is_down(SINGLE) && (fault.is_orderly() || fault == Fault::FrozenEngine) {
            self.failures.push("an application that served was reported down".to_owned());
        }
        let lost: Vec<_> = site.notices("node_lost").iter().map(|notice| text(notice, "text")).collect();
        let is_right = lost.len() == usize::from(fault.loses_machine())
            && lost.iter().all(|text| text.contains(site.victim_name()));
        if !is_right {
            self.failures.push(format!("these nodes were reported lost: {lost:?}"));
        }
    }

    fn check_limits(&mut self, fault: Fault) {
        let (slowest, detection) = if fault == Fault::HungInstance { (5.0, 5.0) } else { (2.0, 1.0) };
        let mut limits = vec![
            ("the slowest GET", self.slowest_get, slowest),
            ("sending POSTs to what had failed", self.last_failed_post, detection),
            ("spreading out again", self.spread, 60.0),
        ];
        if let Some(back) = self.virtual_ip_back {
            limits.push(("moving the virtual IP", back, 3.0));
            limits.push(("replacing the single instance", self.single_gap, 17.0));
        }
        let missed = limits.into_iter().filter(|(_, took, limit)| took > limit);
        self.missed_limits = missed
            .map(|(what, took, limit)| format!("{what} took {took:.1} s, more than {limit} s"))
            .collect();
    }

    /// The header of a Markdown table of outcomes.
    #[must_use]
    pub fn header() -> String {
        format!("| {} |\n|{}", COLUMNS.join(" | "), "---|".repeat(COLUMNS.len()))
    }

    /// Its row in that table.
    #[must_use]
    pub fn row(&self) -> String {
        format!("| {} |", self.cells().join(" | "))
    }

    /// The same with a line for each column.
    #[must_use]
    pub fn report(&self) -> String {
        let lines: Vec<_> =
            COLUMNS.iter().zip(self.cells()).map(|(column, cell)| format!("{column:<38}{cell}")).collect();
        lines.join("\n")
    }

    fn cells(&self) -> [String; COLUMNS.len()] {
        let notified: Vec<_> = self.notified.keys().map(String::as_str).collect();
        [
            self.fault.to_owned(),
            self.victim.to_owned(),
            format!("{} of {}", self.failed_gets, self.gets),
            format!("{:.1} s", self.slowest_get),
            format!("{} of {}", self.failed_posts, self.posts),
            self.virtual_ip_back.map_or_else(String::new, |back| format!("{back:.1} s")),
            format!("{}, {}", self.virtual_ip_refused, self.virtual_ip_cut),
            format!("{:.1} s, {}", self.single_gap, self.single_failed),
            format!("{:.0} s", self.spread),
            notified.join(", "),
        ]
    }

    /// Everything that was wrong.
    #[must_use]
    pub fn complaints(&self) -> Vec<String> {
        let all = self.failures.iter().chain(&self.missed_limits);
        all.map(|complaint| format!("{} on the {}: {complaint}", self.fault, self.victim)).collect()
    }
}

fn failed<'a>(shots: impl IntoIterator<Item = &'a Shot>) -> impl Iterator<Item = &'a Shot> {
    shots.into_iter().filter(|shot| shot.miss().is_some())
}

/// The longest time between two responses.
fn longest_gap(shots: &[Shot]) -> Duration {
    let mut ends: Vec<_> =
        shots.iter().filter(|shot| shot.miss().is_none()).map(|shot| shot.at + shot.latency).collect();
    ends.sort_unstable();
    ends.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(Duration::MAX)
}
