//! Prints the measurements beside their targets, and returns them as JSON.

use serde_json::{Value, json};
use temps_tests::console::Console;

use super::change::Round;
use super::memory::MemoryUse;
use super::transfer::Transfer;
use crate::median;

/// A bound that every round should keep.
#[derive(Clone, Copy)]
enum Target {
    None,
    AtMost(f64),
    Below(f64),
}

/// A figure's JSON name, its label, its target, and how to get it from a round.
type Figure = (&'static str, &'static str, Target, fn(&Round) -> f64);

const FIGURES: [Figure; 13] = [
    ("build_seconds", "build (s)", Target::None, |round| round.build_seconds),
    ("by_hand_build_seconds", "  by hand", Target::None, |round| round.by_hand.build_seconds),
    ("build_to_live_seconds", "end of build to live (s)", Target::AtMost(12.0), |round| {
        round.build_to_live_seconds
    }),
    ("by_hand_build_to_live_seconds", "  by hand", Target::None, by_hand_build_to_live),
    ("build_to_live_ratio", "  ratio", Target::Below(1.0), |round| {
        round.build_to_live_seconds / by_hand_build_to_live(round)
    }),
    ("command_to_live_seconds", "command to live (s)", Target::None, |round| round.command_to_live_seconds),
    ("command_to_live_ratio", "  ratio to by hand", Target::Below(1.0), |round| {
        round.command_to_live_seconds / (round.by_hand.build_seconds + by_hand_build_to_live(round))
    }),
    ("stored_megabytes", "most stored by a node (MB)", Target::Below(5.0), |round| {
        largest(round.transfers.iter().map(|transfer| transfer.stored_bytes))
    }),
    ("received_megabytes", "most received by a node (MB)", Target::Below(5.0), |round| {
        largest(round.transfers.iter().map(|transfer| transfer.received_bytes))
    }),
    ("rollback_seconds", "rollback (s)", Target::AtMost(3.0), |round| round.rollback_seconds),
    ("by_hand_rollback_seconds", "  by hand", Target::None, |round| round.by_hand_rollback_seconds),
    ("rollback_ratio", "  ratio", Target::None, |round| {
        round.rollback_seconds / round.by_hand_rollback_seconds
    }),
    ("failed_requests", "failed requests", Target::AtMost(0.0), |round| round.failures.len() as f64),
];

/// Describes what the summary leaves out: the stages of the baseline, and each node's bytes.
pub(super) fn describe_round(round: &Round) -> String {
    let per_node = |bytes: fn(&Transfer) -> u64| list_megabytes(round.transfers.iter().map(bytes));
    format!(
        "built on {} in {:.1} s, live {:.1} s later; by hand {:.1} s + copy {:.1} s + rollout {:.1} s\n    \
         stored {} (on disk {}), received {}; {} requests",
        round.build_node,
        round.build_seconds,
        round.build_to_live_seconds,
        round.by_hand.build_seconds,
        round.by_hand.copy_seconds,
        round.by_hand.rollout_seconds,
        per_node(|transfer| transfer.stored_bytes),
        per_node(|transfer| transfer.disk_bytes),
        per_node(|transfer| transfer.received_bytes),
        round.requests,
    )
}

pub(super) fn summarize_rounds(console: Console, rounds: &[Round]) -> Value {
    console.print(&format!("  {:<30} {:>8} {:>8}  target", "", "median", "maximum"));
    let mut json = json!({});
    for (name, label, target, value_of) in FIGURES {
        let values: Vec<f64> = rounds.iter().map(value_of).collect();
        let (maximum, median) = (values.iter().copied().fold(0.0, f64::max), median(values));
        console.print(&format!("  {label:<30} {median:>8.2} {maximum:>8.2}  {}", target.judge(maximum)));
        json[name] = json!({ "median": median, "maximum": maximum });
    }
    json
}

pub(super) fn describe_memory(MemoryUse { build_node, idle_bytes, peak_bytes, .. }: &MemoryUse) -> String {
    let [idle, peak] = [idle_bytes, peak_bytes].map(|bytes| list_megabytes(bytes.iter().copied()));
    format!("built on {build_node}; idle {idle}, peak {peak}")
}

pub(super) fn summarize_memory(console: Console, small: &[MemoryUse], large: &[MemoryUse]) -> Value {
    let highest_peak = |memory: &MemoryUse| largest(memory.peak_bytes.iter().copied());
    let [small_peak, large_peak] =
        [small, large].map(|rounds| median(rounds.iter().map(highest_peak).collect()));
    let ratio = large_peak / small_peak;
    console.print(&format!(
        "\nmedians of the highest peaks: {small_peak:.1} and {large_peak:.1} MB, ratio {ratio:.3}  {}",
        Target::AtMost(1.0).judge(ratio)
    ));
    json!({ "images": small.iter().chain(large).collect::<Vec<_>>(), "peak_ratio": ratio })
}

impl Target {
    fn judge(self, value: f64) -> String {
        let (bound, is_met) = match self {
            Self::None => return String::new(),
            Self::AtMost(limit) => (format!("at most {limit}"), value <= limit),
            Self::Below(limit) => (format!("below {limit}"), value < limit),
        };
        format!("{bound}: {}", if is_met { "met" } else { "MISSED" })
    }
}

fn by_hand_build_to_live(round: &Round) -> f64 {
    round.by_hand.copy_seconds + round.by_hand.rollout_seconds
}

/// Returns the largest of the sizes, in megabytes.
fn largest(sizes: impl Iterator<Item = u64>) -> f64 {
    megabytes(sizes.max().unwrap_or(0))
}

fn list_megabytes(sizes: impl Iterator<Item = u64>) -> String {
    let numbers: Vec<String> = sizes.map(|bytes| format!("{:.2}", megabytes(bytes))).collect();
    format!("{} MB", numbers.join(" / "))
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
