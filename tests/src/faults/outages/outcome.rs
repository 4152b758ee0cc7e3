//! Measures what clients and the operator observed during a trial, and checks the results against Temps's
//! availability guarantees.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::visitors::TrialRecords;
use super::{
    Fault, MIN_FAULT_DURATION, OutageTrial, REPLICATED_PROJECT, SINGLE_INSTANCE_PROJECT, TrialCluster,
};
use crate::cluster::deployment::json_str;
use crate::load::{Cause, RequestKind, RequestRecord};

/// Latency threshold. A request that takes longer had to retransmit its first packet or wait for an instance.
const MAX_NORMAL_LATENCY: Duration = Duration::from_secs(1);
/// An application counts as down if it sends no response for this many seconds.
const OUTAGE_THRESHOLD_SECS: f64 = 10.0;

/// Column headings for [`Outcome::cells`].
const COLUMNS: [&str; 10] = [
    "fault",
    "machine",
    "failed GETs",
    "slowest GET",
    "failed POSTs",
    "virtual IP failover time",
    "virtual IP: refused, cut",
    "single instance: longest gap, failed",
    "rebalance time",
    "notifications",
];

/// The result of a trial. Times are in seconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Outcome {
    fault: &'static str,
    victim: &'static str,
    /// Number of GETs sent to the three-instance application through the surviving edges.
    #[serde(rename = "gets")]
    total_gets: usize,
    failed_gets: usize,
    slowest_get: f64,
    #[serde(rename = "posts")]
    total_posts: usize,
    failed_posts: usize,
    /// Time from the fault until the last failed POST was sent.
    last_failed_post: f64,
    /// Time from the fault until new connections to the virtual IP succeed without delay. `None` if the fault
    /// does not take down the machine that holds the IP.
    #[serde(rename = "virtual_ip_back")]
    virtual_ip_failover: Option<f64>,
    /// Number of refused connections to the virtual IP. Connections that broke when the IP moved are counted
    /// in `virtual_ip_cut`.
    virtual_ip_refused: usize,
    virtual_ip_cut: usize,
    /// The longest time without a response from the single-instance application.
    #[serde(rename = "single_gap")]
    single_instance_gap: f64,
    #[serde(rename = "single_failed")]
    single_instance_failures: usize,
    /// Time from the repair until three machines have instances again.
    #[serde(rename = "spread")]
    rebalance_time: f64,
    /// Number of notifications by topic, excluding those about deployments.
    #[serde(rename = "notified")]
    notification_counts: BTreeMap<String, usize>,
    /// Descriptions of violated guarantees, except time limits, which depend on the host's speed.
    pub failures: Vec<String>,
    /// Time limits that were exceeded.
    pub missed_limits: Vec<String>,
}

impl Outcome {
    pub(super) fn new(
        trial: OutageTrial,
        site: &TrialCluster,
        records: &TrialRecords,
        rebalance_time: Duration,
    ) -> Self {
        let seconds_since_fault =
            |time: Option<Duration>| time.unwrap_or_default().saturating_sub(records.fault_at).as_secs_f64();
        let (posts, gets): (Vec<_>, Vec<_>) =
            records.replicated_requests.iter().partition(|record| record.kind == RequestKind::Count);
        let is_refused = |record: &&RequestRecord| {
            record.failure().is_some_and(|failure| matches!(failure.cause, Cause::Connect | Cause::Platform))
        };
        let failed_or_slow_requests = records
            .virtual_ip_requests
            .iter()
            .filter(|record| record.failure().is_some() || record.latency > MAX_NORMAL_LATENCY);
        let refused_count = records.virtual_ip_requests.iter().filter(is_refused).count();
        let mut outcome = Self {
            fault: trial.fault.name(),
            victim: if trial.on_leader { "leader" } else { "follower" },
            total_gets: gets.len(),
            failed_gets: failed_requests(gets.iter().copied()).count(),
            slowest_get: gets.iter().map(|record| record.latency).max().unwrap_or_default().as_secs_f64(),
            total_posts: posts.len(),
            failed_posts: failed_requests(posts.iter().copied()).count(),
            last_failed_post: seconds_since_fault(
                failed_requests(posts.iter().copied()).map(|record| record.sent_at).max(),
            ),
            virtual_ip_failover: trial
                .fault
                .causes_node_loss()
                .then(|| seconds_since_fault(failed_or_slow_requests.map(|record| record.sent_at).max())),
            virtual_ip_refused: refused_count,
            virtual_ip_cut: failed_requests(&records.virtual_ip_requests).count() - refused_count,
            single_instance_gap: longest_gap(&records.single_instance_requests).as_secs_f64(),
            single_instance_failures: failed_requests(&records.single_instance_requests).count(),
            rebalance_time: rebalance_time.as_secs_f64(),
            ..Self::default()
        };
        for notification in
            site.all_notifications().iter().filter(|notification| notification["deployment"].is_null())
        {
            *outcome.notification_counts.entry(json_str(notification, "topic")).or_default() += 1;
        }
        outcome.check_requests(trial.fault, site, records);
        // Expect no notifications after a total power loss, because no machine is left to notice the outage.
        if trial.fault != Fault::TotalPowerLoss {
            outcome.check_notifications(trial.fault, site);
        }
        outcome.check_limits(trial.fault, records);
        outcome
    }

    fn check_requests(&mut self, fault: Fault, site: &TrialCluster, records: &TrialRecords) {
        let may_lose_posts =
            !fault.is_graceful() && !matches!(fault, Fault::FrozenEngine | Fault::TotalPowerLoss);
        let mut unexpected_failures: Vec<_> = failed_requests(&records.replicated_requests)
            .filter(|record| record.kind != RequestKind::Count || !may_lose_posts)
            .collect();
        if !may_lose_posts {
            unexpected_failures.extend(failed_requests(&records.single_instance_requests));
            unexpected_failures.extend(failed_requests(&records.virtual_ip_requests));
        }
        self.failures.extend(unexpected_failures.iter().take(10).map(ToString::to_string));
        let mut received_numbers = BTreeSet::new();
        for line in site.post_log.lines() {
            let number = line.split_whitespace().next().unwrap_or_default().to_owned();
            if !received_numbers.insert(number) {
                self.failures.push(format!("a POST was received twice: {line}"));
            }
        }
        if received_numbers.len() < self.total_posts - self.failed_posts {
            self.failures.push(format!("only {} POSTs were received", received_numbers.len()));
        }
    }

    fn check_notifications(&mut self, fault: Fault, site: &TrialCluster) {
        let is_down = |project: &str| {
            site.notifications("app_down").iter().any(|notification| notification["project"] == project)
        };
        if !is_down(SINGLE_INSTANCE_PROJECT)
            && (self.single_instance_gap > OUTAGE_THRESHOLD_SECS || fault == Fault::HungInstance)
        {
            self.failures.push("no notification about the single instance's outage".to_owned());
        }
        if is_down(REPLICATED_PROJECT)
            || is_down(SINGLE_INSTANCE_PROJECT) && (fault.is_graceful() || fault == Fault::FrozenEngine)
        {
            self.failures.push("an available application was reported down".to_owned());
        }
        let node_lost_texts: Vec<_> = site
            .notifications("node_lost")
            .iter()
            .map(|notification| json_str(notification, "text"))
            .collect();
        let is_expected = node_lost_texts.len() == usize::from(fault.causes_node_loss())
            && node_lost_texts.iter().all(|text| text.contains(site.victim_name()));
        if !is_expected {
            self.failures.push(format!("these nodes were reported lost: {node_lost_texts:?}"));
        }
    }

    fn check_limits(&mut self, fault: Fault, records: &TrialRecords) {
        let (latency_limit, detection_limit) =
            if fault == Fault::HungInstance { (5.0, 5.0) } else { (2.0, 1.0) };
        let mut limits = vec![
            ("the slowest GET", self.slowest_get, latency_limit),
            ("routing POSTs away from the failed machine", self.last_failed_post, detection_limit),
            ("rebalancing", self.rebalance_time, 60.0),
        ];
        if let Some(seconds) = self.virtual_ip_failover {
            limits.push(("moving the virtual IP", seconds, 3.0));
            limits.push(("replacing the single instance", self.single_instance_gap, 17.0));
        }
        if fault == Fault::PowerLoss {
            let boots_at = records.fault_at + MIN_FAULT_DURATION;
            let later_requests =
                records.replicated_requests.iter().filter(|record| record.sent_at >= boots_at);
            let slowest = later_requests.map(|record| record.latency).max().unwrap_or_default();
            limits.push((
                "a request after the boot",
                slowest.as_secs_f64(),
                MAX_NORMAL_LATENCY.as_secs_f64(),
            ));
        }
        let exceeded_limits = limits.into_iter().filter(|(_, actual, limit)| actual > limit);
        self.missed_limits = exceeded_limits
            .map(|(description, actual, limit)| {
                format!("{description} took {actual:.1} s, more than {limit} s")
            })
            .collect();
    }

    /// Returns the header of a Markdown table of outcomes.
    #[must_use]
    pub fn header() -> String {
        format!("| {} |\n|{}", COLUMNS.join(" | "), "---|".repeat(COLUMNS.len()))
    }

    /// Returns this outcome as a row of the Markdown table.
    #[must_use]
    pub fn row(&self) -> String {
        format!("| {} |", self.cells().join(" | "))
    }

    /// Formats this outcome with one line per column.
    #[must_use]
    pub fn report(&self) -> String {
        let lines: Vec<_> =
            COLUMNS.iter().zip(self.cells()).map(|(column, cell)| format!("{column:<38}{cell}")).collect();
        lines.join("\n")
    }

    fn cells(&self) -> [String; COLUMNS.len()] {
        let topics: Vec<_> = self.notification_counts.keys().map(String::as_str).collect();
        [
            self.fault.to_owned(),
            self.victim.to_owned(),
            format!("{} of {}", self.failed_gets, self.total_gets),
            format!("{:.1} s", self.slowest_get),
            format!("{} of {}", self.failed_posts, self.total_posts),
            self.virtual_ip_failover.map_or_else(String::new, |seconds| format!("{seconds:.1} s")),
            format!("{}, {}", self.virtual_ip_refused, self.virtual_ip_cut),
            format!("{:.1} s, {}", self.single_instance_gap, self.single_instance_failures),
            format!("{:.0} s", self.rebalance_time),
            topics.join(", "),
        ]
    }

    /// Returns all failures and missed time limits.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let problems = self.failures.iter().chain(&self.missed_limits);
        problems.map(|problem| format!("{} on the {}: {problem}", self.fault, self.victim)).collect()
    }
}

fn failed_requests<'a>(
    records: impl IntoIterator<Item = &'a RequestRecord>,
) -> impl Iterator<Item = &'a RequestRecord> {
    records.into_iter().filter(|record| record.failure().is_some())
}

/// Returns the longest time between two successful responses.
fn longest_gap(records: &[RequestRecord]) -> Duration {
    let mut response_times: Vec<_> =
        records.iter().filter(|record| record.failure().is_none()).map(RequestRecord::ended_at).collect();
    response_times.sort_unstable();
    response_times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(Duration::MAX)
}
