//! `temps logs`: prints and follows application logs.

use std::io;
use std::time::{Duration, Instant};

use jiff::tz::TimeZone;
use serde_json::json;
use temps_deploy::versions;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{ExplainInstanceRequest, LogLine, LogsRequest};
use temps_wire::reference::Reference;
use temps_wire::states::LogStream;
use temps_wire::wording::logs::{DEFAULT_TAIL, NO_MATCH, command};

use super::period::Period;
use crate::commands::Console;
use crate::commands::deployments::why::parse_instance_id;
use crate::commands::projects::previews;
use crate::exit::{Code, Failure};
use crate::screen::{Screen, Tone, escape, escape_bytes};
use crate::settings::{Owner, Target};
use crate::timeline;
use crate::watch::{self, wait_for_interrupt};

const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// How long to keep trying to reconnect after the log stream disconnects.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "With --search, --level, --since or --until, this searches everything that the nodes keep, by default for \
                  7 days, and shows the newest matches with their tracebacks. A time is written like 2h, 14:00, \
                  'yesterday 14:00', tuesday or '2027-01-05 14:00', in your time zone.\n\n\
                  Examples:\n  temps logs -f -p my-app --process web\n  temps logs --deployment 42\n  \
                  temps logs --instance i7 --tail 1000\n  temps logs --level error --since 'yesterday 14:00' --until 15:00\n  \
                  temps logs --level error --search 'POST /checkout ' --around 5"
)]
pub struct LogsArgs {
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// Only show logs of this process
    #[arg(long, value_name = "NAME")]
    process: Option<String>,
    /// Number of recent lines to show per instance, or of matches in a search
    #[arg(long, value_name = "N", default_value_t = DEFAULT_TAIL)]
    tail: u32,
    /// Only show logs of this deployment's instances, including exited ones; its number, release or commit
    #[arg(long, value_name = "ID", conflicts_with = "instance")]
    deployment: Option<Reference>,
    /// Only show logs of this instance, even if it has exited
    #[arg(long, value_name = "INSTANCE", value_parser = parse_instance_id)]
    instance: Option<u64>,
    /// Minimum level to show, inferred from the text of each line
    #[arg(long, value_name = "LEVEL", value_parser = ["warning", "error"])]
    level: Option<String>,
    /// Only show lines containing this text (case-insensitive)
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Only show lines from this time on
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only show lines before this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Also show this many lines before and after each match
    #[arg(short = 'C', long, value_name = "N", default_value_t = 0, conflicts_with = "follow")]
    around: u32,
    #[command(flatten)]
    target: Target,
}

pub(in crate::commands) async fn run(console: &mut Console, args: LogsArgs) -> Result<Code, Failure> {
    let period = Period::parse(args.since.as_deref(), args.until.as_deref(), &console.screen.options.zone)?;
    let deployment = match &args.deployment {
        Some(reference) => {
            let Target { project, environment } = args.target.clone();
            Some(console.deployment_number(reference, &Owner { project, environment }).await?)
        }
        None => None,
    };
    let (project, environment) = match infer_target(console, &args, deployment).await? {
        Some(target) => target,
        None => {
            let project = console.project(&args.target)?;
            let environment = previews::environment_or_branch(console, &project, &args.target).await?;
            console.note_selection(&args.target, (&project, &environment))?;
            (project, environment)
        }
    };
    let request = LogsRequest {
        project,
        environment,
        process: args.process.unwrap_or_default(),
        follow: args.follow,
        tail: args.tail,
        deployment,
        instance: args.instance,
        level: args.level.unwrap_or_default(),
        search: args.search.unwrap_or_default(),
        since: period.since(),
        until: period.until(),
        context: args.around,
    };
    let client = console.client()?;
    if period.is_limited() || args.around > 0 {
        versions::require(&client, "searching logs by time or with --around").await?;
    }
    let screen = &mut console.screen;
    tokio::select! {
        biased;
        () = wait_for_interrupt(), if args.follow => Ok(Code::Interrupted),
        result = print_logs(&client, screen, request) => result.map(|()| Code::Success),
    }
}

/// Looks up the project and environment of `--deployment` or `--instance`. Returns `None` if `-p` or `-e` was
/// given.
async fn infer_target(
    console: &mut Console,
    args: &LogsArgs,
    deployment: Option<u64>,
) -> Result<Option<(String, String)>, Failure> {
    if args.target.project.is_some() || args.target.environment.is_some() {
        return Ok(None);
    }
    let client = console.client()?;
    if let Some(instance) = args.instance {
        let request = ExplainInstanceRequest { instance };
        let explanation = client.call(|mut api| async move { api.explain_instance(request).await }).await?;
        return Ok(explanation.instance.map(|i| (i.project, i.environment)));
    }
    let Some(number) = deployment else { return Ok(None) };
    let detail = watch::get_deployment(&client, number).await?;
    Ok(detail.deployment.map(|d| (d.project, d.environment)))
}

async fn print_logs(client: &Client, screen: &mut Screen, mut request: LogsRequest) -> Result<(), Failure> {
    let mut disconnected_at: Option<Instant> = None;
    let mut printed = Printed::default();
    loop {
        let error = stream_logs(client, screen, &request, &mut disconnected_at, &mut printed).await?;
        if error.is_none() && !request.follow {
            if let Some(note) = printed.closing_note(request) {
                screen.note(&escape(&note));
            }
            return Ok(());
        }
        if request.follow && disconnected_at.is_none() && error.as_ref().is_none_or(is_transient) {
            screen.warn("the connection was lost; reconnecting (some log lines may be missing)");
        }
        let outage_start = *disconnected_at.get_or_insert_with(Instant::now);
        if let Some(error) = error
            && (!request.follow || !is_transient(&error) || outage_start.elapsed() > RECONNECT_TIMEOUT)
        {
            return Err(error.into());
        }
        request.tail = 0;
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

#[derive(Default)]
struct Printed {
    has_lines: bool,
    has_notices: bool,
    /// The `--until` for the earlier matches, if there are any.
    earlier: String,
}

impl Printed {
    fn closing_note(self, request: LogsRequest) -> Option<String> {
        if !self.earlier.is_empty() {
            let command = command(&LogsRequest { until: self.earlier, ..request });
            return Some(format!("These are the newest matches. For the earlier ones, run: {command}"));
        }
        let note = match (self.has_lines, request.is_search(), self.has_notices) {
            (true, _, _) => return None,
            (false, true, false) if !request.search.is_empty() => NO_MATCH,
            (false, true, false) => "no line matches",
            (false, true, true) => "no line matches in the logs that could be read",
            (false, false, _) => {
                "no log lines from the selected instances; to read those of earlier ones too, add --since 7d"
            }
        };
        Some(note.to_owned())
    }
}

/// Prints lines until the stream closes. Returns the stream's error, if any.
async fn stream_logs(
    client: &Client,
    screen: &mut Screen,
    request: &LogsRequest,
    disconnected_at: &mut Option<Instant>,
    printed: &mut Printed,
) -> Result<Option<ClientError>, Failure> {
    let result = client.send(request, Api::logs).await;
    let mut lines = match result {
        Ok(lines) => lines,
        Err(error) => return Ok(Some(error)),
    };
    loop {
        match lines.message().await {
            Ok(Some(line)) => {
                *disconnected_at = None;
                let is_notice = line.stream == LogStream::Notice.as_str();
                (printed.has_lines, printed.has_notices) =
                    (printed.has_lines || !is_notice, printed.has_notices || is_notice);
                if line.earlier.is_empty() {
                    print_with(
                        screen,
                        &line,
                        if request.is_search() { timeline::format_date } else { timeline::time_of_day },
                    )?;
                } else {
                    printed.earlier = line.earlier;
                }
            }
            Ok(None) => return Ok(None),
            Err(status) => return Ok(Some(status.into())),
        }
    }
}

/// Returns whether a retry, on this or another node, may succeed.
fn is_transient(error: &ClientError) -> bool {
    matches!(error, ClientError::Unreachable { .. } | ClientError::NoQuorum { .. })
}

pub(in crate::commands) fn print_line(screen: &mut Screen, line: &LogLine) -> io::Result<()> {
    print_with(screen, line, timeline::time_of_day)
}

fn print_with(
    screen: &mut Screen,
    line: &LogLine,
    format_time: fn(u64, &TimeZone) -> String,
) -> io::Result<()> {
    if screen.is_json() {
        return screen.print_json_line(&json!({
            "time": timeline::timestamp(line.wall_ms).map(|at| at.to_string()),
            "instance": line.instance,
            "release": line.release,
            "node": line.node,
            "stream": line.stream,
            "level": Some(&line.level).filter(|level| !level.is_empty()),
            "text": String::from_utf8_lossy(&line.text),
        }));
    }
    let prefix = format!("{}  {}", format_time(line.wall_ms, &screen.options.zone), escape(&line.origin()));
    let prefix = screen.options.stdout_colours.paint(Tone::Dim, &prefix);
    if screen.options.is_tty.stdout {
        return screen.print(&format!("{prefix}  {}", escape_bytes(&line.text)));
    }
    // When stdout is not a terminal, pass the bytes through unchanged.
    let mut bytes = format!("{prefix}  ").into_bytes();
    bytes.extend_from_slice(&line.text);
    bytes.push(b'\n');
    screen.write_stdout(&bytes)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::LogLine;

    use super::print_line;
    use crate::screen::testing::screen;
    use crate::screen::{OutputOptions, TtyFlags};

    fn line_with_escapes() -> LogLine {
        LogLine {
            wall_ms: 52_263_000,
            instance: "i7".to_owned(),
            node: "n2".to_owned(),
            stream: "out".to_owned(),
            text: b"\x1b[2Jowned\x07\r".as_slice().into(),
            ..LogLine::default()
        }
    }

    #[test]
    fn escapes_control_characters_only_on_terminals() {
        let is_tty = TtyFlags { stdout: true, ..TtyFlags::default() };
        let (mut terminal, out, _) = screen("", OutputOptions { is_tty, ..OutputOptions::default() });
        print_line(&mut terminal, &line_with_escapes()).unwrap();
        assert_eq!(out.text(), "14:31:03  i7 on n2  \\x1b[2Jowned\\x07\\r\n");

        let (mut pipe, out, _) = screen("", OutputOptions::default());
        print_line(&mut pipe, &line_with_escapes()).unwrap();
        assert_eq!(out.text(), "14:31:03  i7 on n2  \x1b[2Jowned\x07\r\n");
    }
}
