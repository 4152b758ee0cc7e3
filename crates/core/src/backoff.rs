//! Exponential backoff. The computed delays must be the same in every version of Temps, because replaying the
//! log computes some of them again.

use std::ops::{Add, Sub};

/// Returns `initial`, doubled `doublings` times, but at most `max`. Never overflows. `T` is `Millis` or
/// `Duration`.
#[must_use]
pub fn delay<T: Copy + Ord + Add<Output = T> + Sub<Output = T>>(initial: T, max: T, doublings: u32) -> T {
    // Limit the iterations to 128, which is enough to grow one nanosecond to the longest `Duration`.
    (0..doublings.min(u128::BITS)).fold(initial.min(max), |delay, _| delay + delay.min(max - delay))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::delay;

    #[test]
    fn doubles_up_to_the_maximum() {
        assert_eq!(
            [0, 1, 2, 3, 4, 5].map(|n| delay(500_u64, 5_000, n)),
            [500, 1_000, 2_000, 4_000, 5_000, 5_000]
        );
        assert_eq!(delay(9_u64, 5, 0), 5);
        assert_eq!(delay(0_u64, 5, u32::MAX), 0);
    }

    #[test]
    fn never_overflows() {
        assert_eq!([63, 64, u32::MAX].map(|n| delay(1, u64::MAX, n)), [1 << 63, u64::MAX, u64::MAX]);
        assert_eq!(delay(Duration::from_nanos(1), Duration::MAX, u32::MAX), Duration::MAX);
    }
}
