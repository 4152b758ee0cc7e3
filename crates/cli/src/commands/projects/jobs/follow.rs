//! Prints the output of one run of a job, and follows the run to its end.

use std::time::Duration;

use temps_core::model::RunState;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{JobRequest, JobRun, LogLine, LogsRequest};
use temps_wire::states::LogStream;

use super::fetch_job;
use crate::commands::monitoring::logs::print_line;
use crate::exit::Failure;
use crate::screen::{Screen, escape};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The most lines that a node returns.
const MAX_LINES: u32 = 10_000;

pub(super) struct RunLog<'a> {
    client: &'a Client,
    job: &'a JobRequest,
    run: JobRun,
    position: Position,
}

/// How far a log has been printed. Each stream repeats the log's earlier lines.
#[derive(Clone, Copy, Default)]
struct Position {
    /// The newest time of a printed line.
    wall_ms: u64,
    /// Number of printed lines with that time.
    count: usize,
}

impl<'a> RunLog<'a> {
    /// Finds the run with this number, or else the last one that started.
    pub(super) async fn open(
        client: &'a Client,
        job: &'a JobRequest,
        number: Option<u64>,
    ) -> Result<Self, Failure> {
        let run = fetch_run(client, job, number).await?;
        Ok(Self { client, job, run, position: Position::default() })
    }

    /// Prints the lines that exist now.
    pub(super) async fn print(&mut self, screen: &mut Screen) -> Result<(), Failure> {
        if self.run.instance.is_none() {
            screen.note(&escape(&format!(
                "Run {} has not started; it is {}.",
                self.run.number, self.run.state
            )));
            return Ok(());
        }
        let request = self.logs_request();
        self.position.print_new_lines(self.client, &request, screen).await?;
        if self.position.count == 0 {
            screen.note("no log lines: the job printed nothing, or the log has expired");
        }
        Ok(())
    }

    /// Prints lines until the run has ended, and returns the run.
    pub(super) async fn follow(&mut self, screen: &mut Screen) -> Result<JobRun, Failure> {
        let client = self.client;
        let job = self.job;
        let number = self.run.number;
        let mut reported_wait = String::new();
        while self.run.state() == Some(RunState::Waiting) {
            if !self.run.detail.is_empty() && self.run.detail != reported_wait {
                reported_wait.clone_from(&self.run.detail);
                screen.note(&escape(&format!("Run {number} is waiting: {reported_wait}.")));
            }
            self.run = poll_run(client, job, number).await?;
        }
        let request = self.logs_request();
        if self.run.ended_ms.is_none() {
            let live_request = LogsRequest { follow: true, ..request.clone() };
            let print_lines = async {
                loop {
                    // The run goes on if the stream breaks, and `poll_run` notices if the cluster is unreachable.
                    let _ = self.position.print_new_lines(client, &live_request, screen).await;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let await_end = async {
                loop {
                    let run = poll_run(client, job, number).await?;
                    if run.ended_ms.is_some() {
                        return Ok::<_, Failure>(run);
                    }
                }
            };
            self.run = tokio::select! {
                run = print_lines => run,
                run = await_end => run?,
            };
        }
        if request.instance.is_some()
            && let Err(failure) = self.position.print_new_lines(client, &request, screen).await
        {
            screen.warn(&format!("the output may be incomplete: {}", failure.message));
        }
        Ok(self.run.clone())
    }

    fn logs_request(&self) -> LogsRequest {
        let project = self.job.project.clone();
        let environment = self.job.environment.clone();
        LogsRequest {
            project,
            environment,
            instance: self.run.instance,
            tail: MAX_LINES,
            ..LogsRequest::default()
        }
    }
}

impl Position {
    async fn print_new_lines(
        &mut self,
        client: &Client,
        request: &LogsRequest,
        screen: &mut Screen,
    ) -> Result<(), Failure> {
        let mut lines = client.send(request, Api::logs).await?;
        let mut repeated = *self;
        let mut new_count = 0;
        while let Some(line) = lines.message().await.map_err(ClientError::from)? {
            if line.stream == LogStream::Notice.as_str() {
                // Do not advance the log position for a notice, which is a message from Temps rather than job
                // output. A notice is stamped with the time of the read, so advancing to it could skip log
                // lines.
                screen.note(&escape(&String::from_utf8_lossy(&line.text)));
            } else if !repeated.skips(&line) {
                new_count += 1;
                print_line(screen, &line)?;
                self.advance(&line);
            }
        }
        if !request.follow && new_count >= MAX_LINES {
            screen.warn(&format!("lines may be missing before the last {MAX_LINES}"));
        }
        Ok(())
    }

    fn advance(&mut self, line: &LogLine) {
        if line.wall_ms > self.wall_ms {
            *self = Self { wall_ms: line.wall_ms, count: 0 };
        }
        self.count += usize::from(line.wall_ms == self.wall_ms);
    }

    /// Whether the next line of a stream is before this position.
    fn skips(&mut self, line: &LogLine) -> bool {
        let is_repeated = self.count > 0 && line.wall_ms <= self.wall_ms;
        self.count -= usize::from(is_repeated && line.wall_ms == self.wall_ms);
        is_repeated
    }
}

async fn poll_run(client: &Client, job: &JobRequest, number: u64) -> Result<JobRun, Failure> {
    tokio::time::sleep(POLL_INTERVAL).await;
    fetch_run(client, job, Some(number)).await
}

async fn fetch_run(client: &Client, request: &JobRequest, number: Option<u64>) -> Result<JobRun, Failure> {
    let runs = fetch_job(client, request).await?.runs;
    let run =
        runs.into_iter().find(|run| number.map_or(run.instance.is_some(), |number| run.number == number));
    let job = &request.job;
    run.ok_or_else(|| {
        let message = match number {
            Some(number) => {
                format!("job {job} has no run {number} among its last runs; see `temps jobs show {job}`")
            }
            None => format!("job {job} has not run yet; run it with `temps jobs run {job}`"),
        };
        Failure::other(message)
    })
}
