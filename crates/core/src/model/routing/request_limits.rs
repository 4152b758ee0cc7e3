//! Request limits that the edge enforces to protect the instances of an HTTP process.

use serde::{Deserialize, Serialize};

use crate::model::id::Millis;

const DEFAULT_QUEUE_TIMEOUT: Millis = 5_000;
const MAX_CONCURRENCY: u32 = 100_000;
const MAX_QUEUE_TIMEOUT: Millis = 5 * 60_000;
const MIN_RESPONSE_TIMEOUT: Millis = 1_000;
const MAX_RESPONSE_TIMEOUT: Millis = crate::model::DAY;

/// The request limits of a process. Each field is `None` unless `temps.toml` or a default of the environment sets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestLimits {
    /// The most requests that one instance gets at a time.
    pub concurrency: Option<u32>,
    /// How long a request above the concurrency limit may wait in the queue.
    pub queue_timeout: Option<Millis>,
    /// How long an instance may take from the end of a request to the start of its response.
    pub response_timeout: Option<Millis>,
    /// Whether the edge reads a request's body before it picks an instance.
    pub buffer_uploads: Option<bool>,
}

impl RequestLimits {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn max_queue_time(self) -> Millis {
        self.queue_timeout.unwrap_or(DEFAULT_QUEUE_TIMEOUT)
    }

    /// Returns the longest time that a request may wait for its response, including time in the queue.
    /// Returns `None` if `response_timeout` is not set.
    #[must_use]
    pub fn longest_wait(self) -> Option<Millis> {
        Some(self.response_timeout?.saturating_add(self.concurrency.map_or(0, |_| self.max_queue_time())))
    }

    /// Returns whether the edge buffers uploads. Buffering is on by default if there is a concurrency limit,
    /// because a few slow uploads could use up that limit.
    #[must_use]
    pub fn buffers_uploads(self) -> bool {
        self.buffer_uploads.unwrap_or(self.concurrency.is_some())
    }

    /// Returns the first key with an invalid value, and an error message to display after the key's name.
    #[must_use]
    pub fn problem(self) -> Option<(&'static str, &'static str)> {
        let response_timeouts = MIN_RESPONSE_TIMEOUT..=MAX_RESPONSE_TIMEOUT;
        if self.concurrency.is_some_and(|count| !(1..=MAX_CONCURRENCY).contains(&count)) {
            Some(("concurrency", "must be from 1 to 100000; remove it to have no limit"))
        } else if self.queue_timeout.is_some() && self.concurrency.is_none() {
            Some(("queue_timeout", "needs `concurrency`, because requests are queued only above that limit"))
        } else if self.max_queue_time() > MAX_QUEUE_TIMEOUT {
            Some(("queue_timeout", "must be at most 5m"))
        } else if self.response_timeout.is_some_and(|time| !response_timeouts.contains(&time)) {
            Some(("response_timeout", "must be from 1s to 24h; remove it to have no limit"))
        } else {
            None
        }
    }
}
