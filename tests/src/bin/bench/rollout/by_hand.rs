//! The same update without a cluster: somebody who starts, asks and stops the same application, and never waits for anything
//! else.

use std::io::{Read, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use temps_tests::together;
use temps_tests::trouble::{Result, Trouble};

use super::instance::{Hosts, Instance};
use super::{CHECKS, Case, INTERVAL};

/// The pause between two looks at an application that does not listen yet.
const LOOK: Duration = Duration::from_millis(2);
/// How long one may take to start.
const PATIENCE: Duration = Duration::from_secs(30);

/// Replaces all instances, as many at once as the limits allow, and answers how long that takes.
pub(super) fn update(hosts: &Hosts<'_>, case: Case) -> Result<Duration> {
    let old = (0..case.instances).map(|_| hosts.start()).collect::<Result<Vec<_>>>()?;
    together::all(old.len(), |n| old[n].await_health())?;
    let (old, new) = (Mutex::new(old), Mutex::new(Vec::new()));
    let next = || old.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let began = Instant::now();
    // An instance is taken away once its successor is healthy, and only then is there room for another one.
    together::all(case.surge, |_| {
        while let Some(before) = next() {
            let instance = hosts.start()?;
            instance.await_health()?;
            new.lock().unwrap_or_else(PoisonError::into_inner).push(instance);
            before.stop()?;
        }
        Ok(())
    })?;
    Ok(began.elapsed())
}

impl Instance<'_> {
    /// Waits until it answers, and then as long as the checks have to last.
    fn await_health(&self) -> Result {
        let until = Instant::now() + PATIENCE;
        while !self.is_healthy() {
            if Instant::now() > until {
                return Err(Trouble::new("the application does not become healthy"));
            }
            std::thread::sleep(LOOK);
        }
        for _ in 1..CHECKS {
            std::thread::sleep(INTERVAL);
            if !self.is_healthy() {
                return Err(Trouble::new("the application is healthy no more"));
            }
        }
        Ok(())
    }

    fn is_healthy(&self) -> bool {
        let ask = || {
            let mut stream = self.connect()?;
            stream.write_all(b"GET /up HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Result::Ok(answer)
        };
        ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
    }
}
