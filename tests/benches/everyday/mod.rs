//! Times what an owner does every day, through each interface, beside the least that it could take.

mod operations;
mod site;

use std::time::Instant;

use serde::Serialize;
use temps_tests::console::{Console, Verdict};
use temps_tests::error::Result;

use crate::median;
use site::Site;

/// How often an operation runs. Its time is the median.
const ROUNDS: usize = 3;

#[derive(Debug, Serialize)]
struct Row {
    /// How many times the usual size the cluster and the application have.
    size: usize,
    operation: String,
    seconds: f64,
    floor_seconds: f64,
}

/// Collects the rows of one size.
struct Table {
    console: Console,
    size: usize,
    rows: Vec<Row>,
}

pub(super) fn run(console: Console, sizes: &[usize]) -> Result<Verdict> {
    let mut rows = Vec::new();
    for &size in sizes {
        let (site, mut table) = (Site::start(size)?, Table { console, size, rows: Vec::new() });
        operations::time_all(&site, &mut table)?;
        rows.append(&mut table.rows);
        site.close()?;
    }
    rows.sort_by(|a, b| (b.seconds - b.floor_seconds).total_cmp(&(a.seconds - a.floor_seconds)));
    console.print("\nthe widest gaps");
    rows.iter().take(10).for_each(|row| row.print(console));
    Ok(Verdict { json: serde_json::to_value(&rows)?, failures: Vec::new() })
}

impl Table {
    fn add(&mut self, operation: &str, seconds: f64, floor_seconds: f64) {
        let row = Row { size: self.size, operation: operation.to_owned(), seconds, floor_seconds };
        row.print(self.console);
        self.rows.push(row);
    }
}

impl Row {
    fn print(&self, console: Console) {
        let Self { size, operation, seconds, floor_seconds } = self;
        let ratio = seconds / floor_seconds;
        console.print(&format!(
            "size {size:>2} {seconds:7.3} s, {ratio:5.1} times {floor_seconds:6.3} s  {operation}"
        ));
    }
}

/// Returns the median time of `work` in seconds. It gets the number of the round.
fn time<T>(work: impl Fn(usize) -> Result<T>) -> Result<f64> {
    time_prepared(|| Ok(()), work)
}

/// Like [`time`], and calls `prepare` before each round without timing it.
fn time_prepared<T>(prepare: impl Fn() -> Result, work: impl Fn(usize) -> Result<T>) -> Result<f64> {
    let time_round = |round| {
        prepare()?;
        let started = Instant::now();
        work(round).map(|_| started.elapsed().as_secs_f64())
    };
    Ok(median((0..ROUNDS).map(time_round).collect::<Result<_>>()?))
}
