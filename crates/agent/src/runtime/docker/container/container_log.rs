//! Reads a container's log from the engine, line by line.
//!
//! The engine handles log rotation. If an engine restart interrupts a stream, reading resumes where it
//! stopped. An engine that is followed too slowly skips whole files without saying so, and a stream that may have
//! done that is opened again too. The lines that exist when a stream is opened are never skipped.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error as BollardError;
use bollard::query_parameters::LogsOptionsBuilder;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt};
use jiff::{SignedDuration, Timestamp};
use temps_core::model::{InstanceId, Millis};

use super::{Container, ENVIRONMENT_LABEL, PROJECT_LABEL, ResourceOwner, State};
use crate::logs::{LogLine, Source, Start, TAIL_LINES, Until, read_failure_line, to_text};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{Engine, PING_TIMEOUT, QUICK_TIMEOUT, SLOW_TIMEOUT};

/// Delay before reconnecting to an unavailable engine.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The engine needs more time than this to fill a file, so two lines that are closer have no skipped file between them.
const MIN_SKIPPED_TIME: SignedDuration = SignedDuration::from_millis(20);
/// A reader that lags by less than this misses a file only in a burst: more than `BURST_BYTES` within this time.
const HARMLESS_LAG: SignedDuration = SignedDuration::from_secs(1);
const BURST_BYTES: usize = 1 << 20;

type LogFrames = Pin<Box<dyn Stream<Item = Result<LogOutput, BollardError>> + Send>>;

/// Streams an instance's log. See [`crate::runtime::Runtime::logs`].
pub(in crate::runtime::docker) fn lines(
    engine: Arc<Engine>,
    owner: ResourceOwner,
    instance: InstanceId,
    start: Start,
    until: Until,
) -> BoxStream<'static, io::Result<LogLine>> {
    let reader = ContainerLogReader {
        engine,
        owner,
        instance,
        start,
        until,
        stream: None,
        has_opened: false,
        tail_taken_at: None,
        last_line: None,
        held_line: None,
    };
    let lines = futures_util::stream::try_unfold(reader, |mut reader| async move {
        let line = reader.next_line().await?;
        Ok(line.map(|line| (line, reader)))
    });
    lines.boxed()
}

/// Returns the last log lines as printable text. If the engine fails to send them, returns a single line with
/// an error message.
pub(in crate::runtime::docker) async fn tail(engine: &Engine, container: &str) -> Vec<String> {
    let options = LogsOptionsBuilder::new().stdout(true).stderr(true).timestamps(true);
    let options = options.tail(&TAIL_LINES.to_string()).build();
    let frames: Result<Vec<LogOutput>, _> = engine
        .call(PING_TIMEOUT, |docker| async move { docker.logs(container, Some(options)).try_collect().await })
        .await;
    let frames = match frames {
        Ok(frames) => frames,
        Err(error) => return vec![read_failure_line(error)],
    };
    let lines: Vec<_> = frames.into_iter().filter_map(parse_frame).collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].iter().map(|(_, line)| to_text(&line.bytes)).collect()
}

/// Copies the log of an exited container. Call this before removing the container, because the engine deletes
/// the log with it.
pub(in crate::runtime::docker) async fn retain_log(
    runtime: &DockerRuntime,
    instance: InstanceId,
    container: &Container,
) {
    if container.state == State::Unstarted || runtime.retained_logs.log_dir(instance).exists() {
        return;
    }
    let owner = format!("{} ({})", container.label(PROJECT_LABEL), container.label(ENVIRONMENT_LABEL));
    let mut writer = match runtime.retained_logs.start_copy(instance, &owner) {
        Ok(writer) => writer,
        Err(error) => {
            tracing::warn!(%instance, %error, "failed to save the instance's log");
            return;
        }
    };
    let options = LogsOptionsBuilder::new().stdout(true).stderr(true).timestamps(true).tail("all").build();
    let copy_future = runtime.engine.call(SLOW_TIMEOUT, |docker| {
        let writer = &mut writer;
        async move {
            let mut frames = docker.logs(&container.id, Some(options));
            while let Some(frame) = frames.try_next().await? {
                if let Some((_, line)) = parse_frame(frame) {
                    writer.write(&line);
                }
            }
            Ok(())
        }
    });
    // A partial log is better than none.
    if let Err(error) = copy_future.await {
        tracing::warn!(%instance, %error, "failed to read the complete container log");
    }
    if let Err(error) = runtime.retained_logs.finish_copy(writer) {
        tracing::warn!(%instance, %error, "failed to save the instance's log");
    }
}

struct ContainerLogReader {
    engine: Arc<Engine>,
    owner: ResourceOwner,
    instance: InstanceId,
    start: Start,
    until: Until,
    stream: Option<LogStream>,
    /// Whether a stream has been opened before.
    has_opened: bool,
    /// Older lines either were not requested, or were delivered by the first stream.
    tail_taken_at: Option<Timestamp>,
    /// The timestamp of the newest line returned, and when it arrived.
    last_line: Option<(Timestamp, Timestamp)>,
    /// The line to return after a notice.
    held_line: Option<LogLine>,
}

struct LogStream {
    frames: LogFrames,
    /// Whether this is the final stream, so that no reconnect is needed when it ends.
    is_last: bool,
    opened_at: Timestamp,
    /// Lines up to this time were already returned from an earlier stream.
    skip_until: Option<Timestamp>,
    /// The timestamp of a line that this stream must begin with or before, or else the engine has deleted lines.
    expected: Option<Timestamp>,
    /// The start of the current period of `HARMLESS_LAG`, and the bytes that have arrived in it.
    recent: (Timestamp, usize),
}

impl LogStream {
    /// Whether the engine may have skipped a file between the last line and the one at `timestamp`. That requires
    /// that the reader was still behind when the new line was written.
    fn may_have_skipped(&self, (last, arrived_at): (Timestamp, Timestamp), timestamp: Timestamp) -> bool {
        let lag = arrived_at.duration_since(last);
        !self.is_last
            && timestamp > self.opened_at
            && timestamp.duration_since(last) >= MIN_SKIPPED_TIME
            && timestamp <= arrived_at + MIN_SKIPPED_TIME
            && (lag >= HARMLESS_LAG || self.recent.1 >= BURST_BYTES)
    }
}

impl ContainerLogReader {
    async fn next_line(&mut self) -> io::Result<Option<LogLine>> {
        if let Some(line) = self.held_line.take() {
            return Ok(Some(line));
        }
        loop {
            let Some(stream) = &mut self.stream else {
                match self.open_stream().await {
                    Ok(Some(stream)) => self.stream = Some(stream),
                    Ok(None) => return Ok(None),
                    Err(error) if !self.has_opened || self.until == Until::Now => return Err(error),
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
                continue;
            };
            let frame = match self.until {
                Until::Now => tokio::time::timeout(QUICK_TIMEOUT, stream.frames.next()).await?,
                Until::Exited => stream.frames.next().await,
            };
            match frame {
                Some(Ok(frame)) => {
                    let Some((timestamp, line)) = parse_frame(frame) else { continue };
                    let missing_after = stream.expected.take().filter(|expected| timestamp > *expected);
                    if stream.skip_until.is_some_and(|skip_until| timestamp <= skip_until) {
                        continue;
                    }
                    if self.last_line.is_some_and(|last| stream.may_have_skipped(last, timestamp)) {
                        self.stream = None;
                        continue;
                    }
                    let now = Timestamp::now();
                    if now.duration_since(stream.recent.0) >= HARMLESS_LAG {
                        stream.recent = (now, 0);
                    }
                    stream.recent.1 += line.bytes.len();
                    self.last_line =
                        Some((self.last_line.map_or(timestamp, |(last, _)| last.max(timestamp)), now));
                    let Some(at) = missing_after else { return Ok(Some(line)) };
                    self.held_line = Some(line);
                    return Ok(Some(LogLine::gap(to_millis(at))));
                }
                None if stream.is_last => return Ok(None),
                Some(Err(error)) if self.until == Until::Now => return Err(io::Error::other(error)),
                Some(Err(_)) | None => {
                    self.stream = None;
                    tokio::time::sleep(RETRY_DELAY / 10).await;
                }
            }
        }
    }

    /// Opens a log stream. Returns `None` if the container does not exist.
    async fn open_stream(&mut self) -> io::Result<Option<LogStream>> {
        let name = self.owner.container_name(self.instance);
        let container = Container::find(&self.engine, &self.owner, &name, QUICK_TIMEOUT).await?;
        let Some(container) = container.filter(|c| c.instance == Some(self.instance)) else {
            return Ok(None);
        };
        let docker = self.engine.docker().await?;
        let should_follow = self.until == Until::Exited && container.state == State::Running;
        let (opened_at, last) = (Timestamp::now(), self.last_line.map(|(last, _)| last));
        let skip_until = last.or(self.tail_taken_at);
        let options =
            LogsOptionsBuilder::new().stdout(true).stderr(true).timestamps(true).follow(should_follow);
        let options = match skip_until.map_or(self.start, |last| Start::Time(to_millis(last))) {
            Start::Time(time) => options.since(i32::try_from(time / 1_000).unwrap_or(0)).tail("all"),
            Start::Tail(usize::MAX) => options.tail("all"),
            Start::Tail(count) => options.tail(&count.to_string()),
        };
        let frames = Box::pin(docker.logs(&container.id, Some(options.build())));
        if let Start::Tail(_) = self.start {
            self.tail_taken_at.get_or_insert(opened_at);
        }
        self.has_opened = true;
        let (is_last, recent) = (!should_follow, (opened_at, 0));
        Ok(Some(LogStream { frames, is_last, opened_at, skip_until, expected: last, recent }))
    }
}

fn to_millis(timestamp: Timestamp) -> Millis {
    Millis::try_from(timestamp.as_millisecond()).unwrap_or(0)
}

/// Parses a frame into its timestamp and log line.
fn parse_frame(frame: LogOutput) -> Option<(Timestamp, LogLine)> {
    let (source, message) = match frame {
        LogOutput::StdOut { message } | LogOutput::Console { message } => (Source::Out, message),
        LogOutput::StdErr { message } => (Source::Err, message),
        LogOutput::StdIn { .. } => return None,
    };
    let space_index = message.iter().position(|b| *b == b' ')?;
    let timestamp: Timestamp = std::str::from_utf8(&message[..space_index]).ok()?.parse().ok()?;
    let text: Bytes = message.slice(space_index + 1..);
    let is_complete = text.last() == Some(&b'\n');
    let bytes = if is_complete { text.slice(..text.len() - 1) } else { text };
    Some((timestamp, LogLine { at: to_millis(timestamp), source, is_complete, bytes }))
}

#[cfg(test)]
mod tests {
    use bollard::container::LogOutput;
    use bytes::Bytes;

    use super::parse_frame;
    use crate::logs::Source;

    #[test]
    fn parses_frames_with_arbitrary_bytes() {
        let parse =
            |bytes: &'static [u8]| parse_frame(LogOutput::StdErr { message: Bytes::from_static(bytes) });
        let (_, full_line) = parse(b"2024-05-01T10:00:00.123456789Z a \xff b\n").expect("a line");
        assert_eq!(
            (full_line.at, full_line.source, full_line.is_complete),
            (1_714_557_600_123, Source::Err, true)
        );
        assert_eq!(&full_line.bytes[..], b"a \xff b");
        let (_, partial_line) = parse(b"2024-05-01T10:00:00.123456789Z part").expect("a line");
        assert!(!partial_line.is_complete);
        let (_, empty_line) = parse(b"2024-05-01T10:00:00.1Z \n").expect("a line");
        assert!(empty_line.is_complete && empty_line.bytes.is_empty());
        for malformed in [&b""[..], b" ", b"\n", b"x y\n", b"\xff \xff", b"2024-05-01T10:00:00Z"] {
            assert!(parse(malformed).is_none(), "{malformed:?}");
        }
    }
}
