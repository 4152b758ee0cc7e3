//! Enforces an instance's concurrency limit and response timeout.
//!
//! The limit is exact, because every request to an instance passes through the edge of its node. If a client
//! disconnects, its request's task is dropped, which removes the request from the queue.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use temps_core::model::RequestLimits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::call::Call;

/// Maximum number of queued requests per instance.
const MAX_QUEUED: u64 = 1_024;
/// A response stops counting against the concurrency limit once this many samples have found it blocked by a
/// slow client.
const MAX_CLIENT_WAITS: u32 = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Limiter {
    slots: Arc<Semaphore>,
    pub(super) limits_concurrency: bool,
    queued: AtomicU64,
    queue_timeout: Duration,
    response_timeout: Option<Duration>,
}

impl Limiter {
    /// Creates a limiter. Returns `None` if neither a concurrency limit nor a response timeout is set.
    pub(crate) fn new(limits: RequestLimits) -> Option<Self> {
        (limits.concurrency.is_some() || limits.response_timeout.is_some()).then(|| Self {
            slots: Arc::new(Semaphore::new(
                limits.concurrency.map_or(Semaphore::MAX_PERMITS, |n| n as usize),
            )),
            limits_concurrency: limits.concurrency.is_some(),
            queued: AtomicU64::new(0),
            queue_timeout: Duration::from_millis(limits.max_queue_time()),
            response_timeout: limits.response_timeout.map(Duration::from_millis),
        })
    }

    /// Waits for a slot, in order of arrival. Returns `None` if the queue is full or the wait too long.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        let position = self.queued.fetch_add(1, Ordering::Relaxed);
        let _place = QueuePlace(&self.queued);
        if position >= MAX_QUEUED {
            return None;
        }
        timeout(self.queue_timeout, Arc::clone(&self.slots).acquire_owned()).await.ok()?.ok()
    }

    /// Completes when the response is overdue. The time in which the client sends its body does not count.
    pub(super) async fn response_deadline(&self, call: &Call) {
        let Some(limit) = self.response_timeout else { return pending().await };
        let started_at = Instant::now();
        let mut waited = Duration::ZERO;
        while waited < limit {
            sleep(limit - waited).await;
            waited = call.time_since_sent(started_at.elapsed());
        }
    }
}

/// The concurrency permit of a response whose body is being sent. The permit is released early if the client
/// reads slowly, so that slow clients cannot use up the concurrency limit.
#[derive(Debug)]
pub(super) struct HeldSlot {
    permit: RefCell<Option<OwnedSemaphorePermit>>,
    pub(super) awaits_instance: Cell<bool>,
}

impl HeldSlot {
    /// Keeps `permit` until the returned value is dropped, or until the client has blocked the response for
    /// about a second in total.
    pub(super) fn spawn(permit: OwnedSemaphorePermit) -> Rc<Self> {
        let slot = Rc::new(Self { permit: RefCell::new(Some(permit)), awaits_instance: Cell::new(false) });
        let weak_slot = Rc::downgrade(&slot);
        tokio::task::spawn_local(async move {
            let mut client_waits = 0;
            while client_waits < MAX_CLIENT_WAITS {
                sleep(SAMPLE_INTERVAL).await;
                client_waits += u32::from(!weak_slot.upgrade()?.awaits_instance.get());
            }
            weak_slot.upgrade()?.permit.take().map(drop)
        });
        slot
    }
}

struct QueuePlace<'a>(&'a AtomicU64);

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
