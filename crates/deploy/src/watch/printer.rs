//! Prints the progress of a running deployment: redrawn in place on a terminal, as plain lines otherwise.

use std::io;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use temps_wire::proto::{Event, LogLine, Wait};

use super::board::ProgressBoard;
use crate::screen::{ColourMode, Screen, Tone, escape, escape_bytes};
use crate::{json, timeline, waits};

/// A heartbeat line is printed after this long without output. Applies only if the terminal cannot redraw
/// lines.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// After this long without output, the client asks the cluster why the deployment is waiting.
const WAITS_INTERVAL: Duration = Duration::from_secs(4);

/// Where and how events are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventOutput {
    /// Events are the command's result and go to stdout.
    Text,
    /// Events go to stdout as one JSON object per line.
    Json,
    /// Events go to stderr as progress, and the result is printed at the end.
    Progress,
}

pub(super) struct ProgressPrinter {
    mode: EventOutput,
    board: ProgressBoard,
    status_lines: Option<StatusLines>,
    last_output_at: Instant,
    /// The reasons why the deployment is waiting, and when they were requested from the cluster. Any output
    /// after that time makes the reasons stale, so they are no longer shown.
    waits: (Vec<Wait>, Instant),
    /// The causes of delay that the last periodic status line (heartbeat) explained. They are remembered so
    /// that later status lines do not repeat the explanation.
    explained_blockers: Vec<String>,
}

impl ProgressPrinter {
    pub(super) fn new(mode: EventOutput, screen: &Screen) -> Self {
        let now = Instant::now();
        let status_lines = screen.options.can_redraw.then(StatusLines::new);
        Self {
            mode,
            board: ProgressBoard::new(now),
            status_lines,
            last_output_at: now,
            waits: (Vec::new(), now),
            explained_blockers: Vec::new(),
        }
    }

    pub(super) fn event(&mut self, screen: &mut Screen, event: &Event) -> io::Result<()> {
        let now = Instant::now();
        self.board.apply(event, now);
        self.last_output_at = now;
        let zone = screen.options.zone.clone();
        self.suspend(|| match self.mode {
            EventOutput::Text => {
                screen.print(&timeline::format_event(event, &zone, screen.options.stdout_colours))
            }
            EventOutput::Json => screen.print_json_line(&json::event(event)),
            EventOutput::Progress => {
                screen.note_verbatim(&timeline::format_event(event, &zone, screen.options.stderr_colours));
                Ok(())
            }
        })?;
        self.redraw(now);
        Ok(())
    }

    pub(super) fn print_build_line(
        &mut self,
        screen: &mut Screen,
        number: u64,
        line: &LogLine,
    ) -> io::Result<()> {
        self.last_output_at = Instant::now();
        let text = escape_bytes(&line.text);
        // Without colours, a prefix marks the line as build output.
        let text = match screen.options.stderr_colours {
            ColourMode::On if self.status_lines.is_some() => {
                screen.options.stderr_colours.paint(Tone::Dim, &text)
            }
            ColourMode::On | ColourMode::Off => format!("build | {text}"),
        };
        self.suspend(|| match self.mode {
            EventOutput::Json => screen.print_json_line(&json::build_log_line(number, line)),
            EventOutput::Text | EventOutput::Progress => {
                screen.note_verbatim(&text);
                Ok(())
            }
        })
    }

    pub(super) fn needs_waits(&self) -> bool {
        self.last_output_at.max(self.waits.1).elapsed() >= WAITS_INTERVAL
    }

    /// Of ordinary progress, only what is waited for is shown. `temps status` has the deadline and the way out.
    pub(super) fn set_waits(&mut self, mut waits: Vec<Wait>) {
        waits.iter_mut().filter(|wait| !wait.problem).for_each(|wait| wait.lines.truncate(1));
        self.waits = (waits, Instant::now());
    }

    fn wait_lines(&self) -> Vec<String> {
        let (waits, asked_at) = &self.waits;
        if *asked_at > self.last_output_at { waits::format_lines(waits) } else { Vec::new() }
    }

    fn new_wait_lines(&mut self) -> Vec<String> {
        let lines = self.wait_lines();
        let blockers: Vec<_> = self.waits.0.iter().map(|wait| wait.blocker.clone()).collect();
        if lines.is_empty() || blockers == self.explained_blockers {
            return Vec::new();
        }
        self.explained_blockers = blockers;
        lines
    }

    /// Redraws the status lines, or prints a heartbeat if one is due. Called periodically.
    pub(super) fn tick(&mut self, screen: &mut Screen) {
        let now = Instant::now();
        if self.status_lines.is_some() {
            self.redraw(now);
        } else if now.duration_since(self.last_output_at) >= HEARTBEAT_INTERVAL {
            let time = timeline::time_of_day(timeline::now_ms(), &screen.options.zone);
            let line = format!("{time}  … {}", self.board.heartbeat_line(now));
            screen.note_verbatim(&screen.options.stderr_colours.paint(Tone::Dim, &line));
            for line in self.new_wait_lines() {
                screen.note(&screen.options.stderr_colours.paint(Tone::Dim, &line));
            }
            self.last_output_at = now;
        }
    }

    /// Prints a warning between event lines.
    pub(super) fn warn(&mut self, screen: &mut Screen, line: &str) {
        self.last_output_at = Instant::now();
        self.suspend(|| screen.warn(line));
    }

    /// Prints `line` between event lines. Does nothing if `line` is empty.
    pub(super) fn note(&mut self, screen: &mut Screen, line: &str) {
        if !line.is_empty() {
            self.last_output_at = Instant::now();
            self.suspend(|| screen.note(&escape(line)));
        }
    }

    /// Clears the status lines.
    pub(super) fn finish(&mut self) {
        if let Some(status_lines) = self.status_lines.take() {
            status_lines.clear();
        }
    }

    /// Hides the status lines while `f` runs.
    fn suspend<T>(&self, f: impl FnOnce() -> T) -> T {
        match &self.status_lines {
            Some(status_lines) => status_lines.multi_progress.suspend(f),
            None => f(),
        }
    }

    fn redraw(&mut self, now: Instant) {
        let wait_lines = self.wait_lines();
        if let Some(status_lines) = &mut self.status_lines {
            status_lines.draw(&[self.board.render_lines(now), wait_lines].concat());
        }
    }
}

/// Status lines that are redrawn in place.
struct StatusLines {
    multi_progress: MultiProgress,
    bars: Vec<ProgressBar>,
}

impl StatusLines {
    fn new() -> Self {
        Self {
            multi_progress: MultiProgress::with_draw_target(ProgressDrawTarget::stderr()),
            bars: Vec::new(),
        }
    }

    fn draw(&mut self, lines: &[String]) {
        while self.bars.len() > lines.len() {
            if let Some(bar) = self.bars.pop() {
                bar.finish_and_clear();
                self.multi_progress.remove(&bar);
            }
        }
        while self.bars.len() < lines.len() {
            let bar = ProgressBar::new_spinner().with_style(status_line_style());
            self.bars.push(self.multi_progress.add(bar));
        }
        for (bar, line) in self.bars.iter().zip(lines) {
            if bar.message() != *line {
                bar.set_message(line.clone());
            }
        }
    }

    fn clear(self) {
        for bar in &self.bars {
            bar.finish_and_clear();
        }
    }
}

fn status_line_style() -> ProgressStyle {
    ProgressStyle::with_template("  {wide_msg}").expect("the template is well formed")
}
