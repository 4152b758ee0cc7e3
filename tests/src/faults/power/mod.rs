//! Power losses at random moments of deployments, backups and moves, on disks that lose unsynced writes.
//!
//! Between a power loss and the recovery, the harness only boots the machines and reads the cluster's status.

mod site;
mod workload;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use self::workload::{Started, Workload};
use crate::databases::{self, DATABASE, Writer};
use crate::error::Result;
use crate::wait;

/// Longer than the lease, so that some machines are declared lost and others are not.
const MAX_DOWNTIME: Duration = Duration::from_secs(20);

/// What a power loss interrupts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    Deployment,
    /// Backups of the volume and the database at the same time.
    Backup,
    Move,
}

/// Which machines lose power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// One of the machines that take part in the activity.
    OneMachine,
    AllMachines,
}

/// A series of power losses in one cluster.
#[derive(Debug)]
pub struct PowerTrial {
    workload: Workload,
    rng: StdRng,
    /// How long each activity takes without a fault.
    durations: BTreeMap<Activity, Duration>,
}

/// A power loss from which the cluster has recovered.
#[derive(Debug, Serialize)]
pub struct Outcome {
    pub activity: Activity,
    /// What the activity was doing just before the power loss.
    pub stage: String,
    pub machines: Vec<String>,
    /// From the start of the boot until both databases have confirmed ten new rows.
    pub seconds_to_writes: f64,
    /// How the activity ended.
    pub result: String,
}

impl Activity {
    pub const ALL: [Self; 3] = [Self::Deployment, Self::Backup, Self::Move];
}

impl PowerTrial {
    pub fn start(seed: u64) -> Result<Self> {
        let mut workload = Workload::start()?;
        let mut durations = BTreeMap::new();
        for activity in Activity::ALL {
            let started = workload.begin(activity)?;
            let began = Instant::now();
            workload.await_success(&started)?;
            durations.insert(activity, began.elapsed());
        }
        Ok(Self { workload, rng: StdRng::seed_from_u64(seed), durations })
    }

    /// Cuts the power during `activity`, boots the machines, and checks the recovery.
    pub fn interrupt(&mut self, activity: Activity, extent: Extent) -> Result<Outcome> {
        let (progress, choice): (f64, u16) = self.rng.random();
        let downtime = MAX_DOWNTIME.mul_f64(self.rng.random());
        let (started, stage) = self.run_until(activity, progress)?;
        let nodes = match extent {
            Extent::OneMachine => vec![started.nodes[usize::from(choice) % started.nodes.len()]],
            Extent::AllMachines => vec![0, 1, 2],
        };
        let workload = &mut self.workload;
        workload.cluster.power_off(&nodes)?;
        if extent == Extent::OneMachine {
            wait::sleep(downtime)?;
        }
        let booted_at = Instant::now();
        workload.cluster.power_on(&nodes)?;
        workload.writers.iter().try_for_each(Writer::await_progress)?;
        let seconds_to_writes = booted_at.elapsed().as_secs_f64();
        let result = workload.await_end(&started)?;
        workload.await_health()?;
        workload.check_rows()?;
        workload.check_images()?;
        let machines = nodes.iter().map(|node| workload.cluster.nodes[*node].name.clone()).collect();
        Ok(Outcome { activity, stage, machines, seconds_to_writes, result })
    }

    /// Checks that every activity still works. Returns the numbers of confirmed rows in PostgreSQL and in SQLite.
    pub fn finish(self) -> Result<[usize; 2]> {
        let mut workload = self.workload;
        // This also tests a restore.
        databases::run(&workload.cluster, &format!("backup {DATABASE}"))?;
        for activity in Activity::ALL {
            let started = workload.begin(activity)?;
            workload.await_success(&started)?;
        }
        let confirmed = workload.check_rows()?;
        drop(workload.writers);
        workload.cluster.close()?;
        Ok(confirmed)
    }

    /// Starts an activity, and returns after the fraction `progress` of its usual duration. Tries again if the activity
    /// has already finished by then.
    fn run_until(&mut self, activity: Activity, progress: f64) -> Result<(Started, String)> {
        loop {
            let started = self.workload.begin(activity)?;
            let delay = self.durations[&activity].mul_f64(progress);
            wait::sleep(delay)?;
            if let Some(stage) = self.workload.stage(&started)? {
                return Ok((started, stage));
            }
            self.workload.await_success(&started)?;
            self.durations.insert(activity, delay.mul_f64(0.9));
        }
    }
}
