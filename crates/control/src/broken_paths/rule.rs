//! Decides whether a path fails more often than before. The rule is applied to every path again and again, so it
//! asks for a rise that is both large and very unlikely to be chance.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use temps_core::model::{BrokenPath, Ratio};

/// The failed requests of one release, by path.
pub(super) type Failures = BTreeMap<String, Ratio>;

/// The failures must exceed this multiple of the expected ones by [`MIN_EXCESS`].
const FACTOR: f64 = 5.0;
const MIN_EXCESS: f64 = 3.0;
/// A rare path is expected to fail as often as the whole application did, up to this rate.
const MAX_SHARED_RATE: f64 = 0.05;
/// Chance gives this value of the G-test in one of about 20,000 comparisons.
const MIN_G: f64 = 15.0;

pub(super) fn has_candidate(new: &Failures) -> bool {
    new.values().any(|failures| failures.count as f64 >= MIN_EXCESS)
}

/// Returns the broken paths, those with the most failures first. A path without earlier requests is never one.
pub(super) fn broken_paths(new: &Failures, before: &Failures) -> Vec<BrokenPath> {
    let mut all_before = Ratio::default();
    before.values().for_each(|failures| all_before.add(*failures));
    let shared_rate = rate(all_before).min(MAX_SHARED_RATE);
    let compare = |(path, &failures): (&String, &Ratio)| {
        let before = *before.get(path)?;
        let usual_rate = rate(before).max(shared_rate);
        let max_rate = (FACTOR * usual_rate).min(usual_rate.midpoint(1.0));
        let is_broken = failures.count as f64 >= max_rate * failures.total as f64 + MIN_EXCESS
            && g_test(failures, before) >= MIN_G;
        is_broken.then(|| BrokenPath { path: path.clone(), failures, before })
    };
    let mut paths = Vec::from_iter(new.iter().filter_map(compare));
    paths.sort_by_key(|path| Reverse(path.failures.count));
    paths
}

fn rate(failures: Ratio) -> f64 {
    failures.count as f64 / failures.total.max(1) as f64
}

/// Returns twice the logarithm of how much better two rates explain the samples than a common one.
fn g_test(a: Ratio, b: Ratio) -> f64 {
    let log_likelihood = |Ratio { count, total }| {
        let term = |n: u64| if n == 0 { 0.0 } else { n as f64 * (n as f64 / total as f64).ln() };
        term(count) + term(total.saturating_sub(count))
    };
    let mut both = a;
    both.add(b);
    2.0 * (log_likelihood(a) + log_likelihood(b) - log_likelihood(both))
}

#[cfg(test)]
mod tests {
    use temps_core::model::{BrokenPath, Ratio};

    use super::{Failures, broken_paths};

    #[test]
    fn names_a_clear_rise_and_nothing_else() {
        let describe = |new: (u64, u64), before: (u64, u64)| {
            let release = |(count, total)| {
                Failures::from([
                    ("POST /checkout".to_owned(), Ratio { count, total }),
                    ("GET /".to_owned(), Ratio { count: 20, total: 1_000 }),
                ])
            };
            Vec::from_iter(broken_paths(&release(new), &release(before)).iter().map(BrokenPath::describe))
        };
        assert_eq!(describe((5, 12), (0, 40)), ["POST /checkout: 5 of 12 failed, before 0 of 40"]);
        assert_eq!(describe((100, 100), (30, 100)).len(), 1, "a path that often failed now always does");
        for (new, before) in [
            ((2, 2), (0, 4_000)),
            ((5, 12), (0, 3)),
            ((50, 50), (0, 0)),
            ((50, 50), (49, 50)),
            ((300, 10_000), (200, 10_000)),
        ] {
            assert_eq!(describe(new, before), [""; 0], "{new:?} after {before:?}");
        }
    }

    /// Each deployment has 200 paths of very different popularity, and is checked 250 times.
    #[test]
    fn healthy_deployments_with_two_percent_of_errors_name_no_path() {
        let mut seed = 1_u64;
        let mut random = move || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 11) as f64 / (1_u64 << 53) as f64
        };
        let paths = Vec::from_iter((0..=200).map(|number| format!("GET /{number}")));
        let mut serve = |failures: &mut Failures, requests: u64| {
            for _ in 0..requests {
                let path = &paths[200_f64.powf(random()) as usize];
                failures
                    .entry(path.clone())
                    .or_default()
                    .add(Ratio { count: u64::from(random() < 0.02), total: 1 });
            }
        };
        for deployment in 0..100 {
            let (mut before, mut new) = (Failures::new(), Failures::new());
            serve(&mut before, [100, 2_000, 20_000][deployment % 3]);
            for _ in 0..250 {
                serve(&mut new, [1, 4, 15, 60][deployment % 4]);
                assert_eq!(broken_paths(&new, &before), [], "deployment {deployment}");
            }
        }
    }
}
