//! Reads a container's log from the engine, line by line.
//!
//! The engine handles log rotation. If an engine restart interrupts a stream, reading resumes where it
//! stopped.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error as BollardError;
use bollard::query_parameters::{LogsOptions, LogsOptionsBuilder};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt};
use jiff::Timestamp;
use temps_core::model::{InstanceId, Millis};

use super::{Container, ENVIRONMENT_LABEL, PROJECT_LABEL, ResourceOwner, State};
use crate::logs::{LogLine, Source, TAIL_LINES, Until, read_failure_line, to_text};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::engine::{Engine, PING_TIMEOUT, QUICK_TIMEOUT, SLOW_TIMEOUT};

/// Delay before reconnecting to an unavailable engine.
const RETRY_DELAY: Duration = Duration::from_secs(1);

type LogFrames = Pin<Box<dyn Stream<Item = Result<LogOutput, BollardError>> + Send>>;

/// Streams an instance's log. See [`crate::runtime::Runtime::logs`].
pub(in crate::runtime::docker) fn lines(
    engine: Arc<Engine>,
    owner: ResourceOwner,
    instance: InstanceId,
    tail: usize,
    until: Until,
) -> BoxStream<'static, io::Result<LogLine>> {
    let reader = ContainerLogReader {
        engine,
        owner,
        instance,
        tail,
        until,
        stream: None,
        has_opened: false,
        last_timestamp: None,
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
    tail: usize,
    until: Until,
    stream: Option<LogStream>,
    /// Whether a stream has been opened before.
    has_opened: bool,
    /// Timestamp of the newest line returned.
    last_timestamp: Option<Timestamp>,
}

struct LogStream {
    frames: LogFrames,
    /// Whether this is the final stream, so that no reconnect is needed when it ends.
    is_last: bool,
    /// Lines up to this time were already returned from an earlier stream.
    skip_until: Option<Timestamp>,
}

impl ContainerLogReader {
    async fn next_line(&mut self) -> io::Result<Option<LogLine>> {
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
                    if stream.skip_until.is_none_or(|skip_until| timestamp > skip_until) {
                        self.last_timestamp = self.last_timestamp.max(Some(timestamp));
                        return Ok(Some(line));
                    }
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
        let frames = docker.logs(&container.id, Some(self.options(should_follow)));
        let skip_until = self.last_timestamp.filter(|_| self.has_opened);
        if !self.has_opened {
            self.has_opened = true;
            // After a reconnect, resume from the current time. Older lines either were not requested or are
            // delivered by this first stream.
            self.last_timestamp = Some(Timestamp::now());
        }
        Ok(Some(LogStream { frames: Box::pin(frames), is_last: !should_follow, skip_until }))
    }

    fn options(&self, follow: bool) -> LogsOptions {
        let options = LogsOptionsBuilder::new().stdout(true).stderr(true).timestamps(true).follow(follow);
        match self.last_timestamp {
            Some(last_timestamp) => {
                let since = i32::try_from(last_timestamp.as_second()).unwrap_or(0);
                options.since(since).tail("all").build()
            }
            None if self.tail == usize::MAX => options.tail("all").build(),
            None => options.tail(&self.tail.to_string()).build(),
        }
    }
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
    let timestamp_ms = Millis::try_from(timestamp.as_millisecond()).unwrap_or(0);
    Some((timestamp, LogLine { at: timestamp_ms, source, is_complete, bytes }))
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
