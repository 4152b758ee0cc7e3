//! Input and output: results go to stdout, everything else to stderr.

mod colour;
mod raw_input;
mod terminal;

use std::io::{self, BufRead, Write};

use jiff::tz::TimeZone;
use serde::Serialize;
use temps_core::text::escape::escape_json;

pub use colour::{ColourMode, Tone};
pub use temps_core::text::escape::{escape, escape_bytes};
pub use terminal::{RawModeGuard, ResizeEvents, enable_escape_codes, leave_raw_mode, terminal_size};

use self::raw_input::Until;
use crate::exit::{Code, Failure};

/// Which of the standard streams are terminals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TtyFlags {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutputFormat {
    #[default]
    Text,
    Json,
}

#[derive(Clone, Debug)]
pub struct OutputOptions {
    pub is_tty: TtyFlags,
    pub format: OutputFormat,
    pub stdout_colours: ColourMode,
    pub stderr_colours: ColourMode,
    /// Whether progress lines can be redrawn in place on stderr.
    pub can_redraw: bool,
    pub zone: TimeZone,
}

impl Default for OutputOptions {
    fn default() -> Self {
        Self {
            is_tty: TtyFlags::default(),
            format: OutputFormat::Text,
            stdout_colours: ColourMode::Off,
            stderr_colours: ColourMode::Off,
            can_redraw: false,
            zone: TimeZone::UTC,
        }
    }
}

/// The standard streams of a command, with its output options.
pub struct Screen {
    input: Box<dyn BufRead + Send>,
    out: Box<dyn Write + Send>,
    err: Box<dyn Write + Send>,
    pub options: OutputOptions,
    /// Whether the command has its own SIGINT handler. If so, Ctrl-C no longer terminates the process, so a
    /// prompt must detect the key itself.
    pub handles_interrupts: bool,
    /// The cluster that questions are about, such as `context prod`.
    pub cluster: Option<String>,
    /// The context that the command line names, which suggested commands must name too.
    pub named_context: Option<String>,
}

impl Screen {
    pub fn from_stdio(options: OutputOptions) -> Self {
        Self::new(
            Box::new(io::BufReader::new(io::stdin())),
            Box::new(io::stdout()),
            Box::new(io::stderr()),
            options,
        )
    }

    pub fn new(
        input: Box<dyn BufRead + Send>,
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        options: OutputOptions,
    ) -> Self {
        Self { input, out, err, options, handles_interrupts: false, cluster: None, named_context: None }
    }

    pub fn is_json(&self) -> bool {
        self.options.format == OutputFormat::Json
    }

    /// Prints a result line to stdout.
    pub fn print(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}")?;
        self.out.flush()
    }

    pub fn write_stdout(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.out.flush()
    }

    /// Prints a JSON value: pretty-printed on a terminal, on a single line otherwise.
    pub fn print_json(&mut self, value: &impl Serialize) -> io::Result<()> {
        let text = if self.options.is_tty.stdout {
            serde_json::to_string_pretty(value)
        } else {
            serde_json::to_string(value)
        };
        let text = text.map_err(io::Error::other)?;
        self.print(&escape_json(&text))
    }

    /// Prints a JSON value on a single line, even on a terminal.
    pub fn print_json_line(&mut self, value: &impl Serialize) -> io::Result<()> {
        let text = serde_json::to_string(value).map_err(io::Error::other)?;
        self.print(&escape_json(&text))
    }

    /// Prints a progress line of Temps to stderr, and completes the commands that it suggests.
    pub fn note(&mut self, line: &str) {
        self.note_verbatim(&self.complete_suggestions(line));
    }

    /// Prints a line that may quote an application to stderr. Errors are ignored because stderr may be closed.
    pub(crate) fn note_verbatim(&mut self, line: &str) {
        let _ = writeln!(self.err, "{line}");
        let _ = self.err.flush();
    }

    /// Adds the named context to the commands that `text` suggests, so that a pasted one reaches the same cluster.
    /// `text` must not quote an application.
    #[must_use]
    pub fn complete_suggestions(&self, text: &str) -> String {
        let Some(name) = &self.named_context else { return text.to_owned() };
        ["  temps ", "`temps "]
            .iter()
            .fold(text.to_owned(), |text, start| text.replace(start, &format!("{start}--context {name} ")))
    }

    pub fn write_stderr(&mut self, bytes: &[u8]) {
        let _ = self.err.write_all(bytes);
        let _ = self.err.flush();
    }

    /// Prints a warning to stderr.
    pub fn warn(&mut self, line: &str) {
        let prefix = self.options.stderr_colours.paint(Tone::Warn, "warning:");
        self.note(&format!("{prefix} {line}"));
    }

    /// Reads stdin to the end. The input may be secret, so a terminal does not echo it.
    ///
    /// # Errors
    /// Fails if stdin cannot be read, or if the user presses Ctrl-C.
    pub fn read_input(&mut self) -> Result<Vec<u8>, Failure> {
        if self.options.is_tty.stdin {
            let label = "Type or paste the input (not shown), then press Enter and Ctrl-D:";
            return self.read_hidden(label, Until::EndOfInput);
        }
        let mut bytes = Vec::new();
        self.input.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Takes ownership of stdin. Later reads from this `Screen` return EOF.
    pub fn take_input(&mut self) -> Box<dyn BufRead + Send> {
        std::mem::replace(&mut self.input, Box::new(io::empty()))
    }

    /// Prompts for a line of input, with echo.
    ///
    /// # Errors
    /// Fails if the terminal cannot be read or written.
    pub fn prompt(&mut self, label: &str) -> Result<String, Failure> {
        write!(self.err, "{} ", self.options.stderr_colours.paint(Tone::Strong, label))?;
        self.err.flush()?;
        self.read_answer()
    }

    /// Reads the next line of stdin, without its line ending.
    pub fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.input.read_line(&mut line)?;
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Prompts for a line of input, without echo.
    pub fn prompt_for_secret(&mut self, label: &str) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.read_hidden(label, Until::EndOfLine)?).into_owned())
    }

    fn read_hidden(&mut self, label: &str, until: Until) -> Result<Vec<u8>, Failure> {
        // Turn the echo off before the prompt appears, so that no early key is shown.
        let raw_mode = RawModeGuard::enter()?;
        self.write_stderr(format!("{label} ").as_bytes());
        let secret = raw_input::read(&mut self.input, io::sink(), until);
        drop(raw_mode);
        self.note("");
        secret
    }

    /// Like [`Screen::confirm`], but for irreversible actions: the user must type `name`.
    ///
    /// # Errors
    /// Fails if the answer is not `name`. Without a terminal, fails immediately and suggests `-y`.
    pub fn confirm_by_name(&mut self, question: &str, name: &str, mode: ConfirmMode) -> Result<(), Failure> {
        let answer = self.ask_question(question, &format!("type {name} to confirm:"), mode)?;
        if answer.is_none_or(|answer| answer == name) { Ok(()) } else { Err(not_confirmed_error()) }
    }

    /// Asks the user to confirm an action.
    ///
    /// # Errors
    /// Fails if the answer is not yes. Without a terminal, fails immediately and suggests `-y`.
    pub fn confirm(&mut self, question: &str, mode: ConfirmMode) -> Result<(), Failure> {
        if self.ask_yes_or_no(question, mode)? { Ok(()) } else { Err(not_confirmed_error()) }
    }

    /// Like [`Screen::confirm`], but returns `false` instead of an error if the user answers no.
    pub fn ask_yes_or_no(&mut self, question: &str, mode: ConfirmMode) -> Result<bool, Failure> {
        let answer = self.ask_question(question, "[y/N]", mode)?;
        let is_yes = |answer: String| matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes");
        Ok(answer.is_none_or(is_yes))
    }

    /// Asks a question and returns the answer, or `None` if `-y` or `TEMPS_YES` skips the prompt.
    fn ask_question(
        &mut self,
        question: &str,
        hint: &str,
        mode: ConfirmMode,
    ) -> Result<Option<String>, Failure> {
        if mode == ConfirmMode::AssumeYes {
            return Ok(None);
        }
        let cluster = self.cluster.as_ref().map(|name| format!(" ({name})")).unwrap_or_default();
        if !self.options.is_tty.stdin {
            return Err(Failure::new(
                Code::Usage,
                format!("cannot ask for confirmation without a terminal: {question}{cluster}"),
            )
            .help("add -y (or set TEMPS_YES=1) to skip the prompt"));
        }
        let styled_question = self.options.stderr_colours.paint(Tone::Strong, question);
        write!(self.err, "{styled_question}{cluster} {hint} ")?;
        self.err.flush()?;
        self.read_answer().map(Some)
    }

    fn read_answer(&mut self) -> Result<String, Failure> {
        let mut answer = String::new();
        if self.handles_interrupts {
            let raw_mode = RawModeGuard::enter()?;
            let result = raw_input::read(&mut self.input, &mut self.err, Until::EndOfLine);
            drop(raw_mode);
            self.note("");
            answer = String::from_utf8_lossy(&result?).into_owned();
        } else {
            self.input.read_line(&mut answer)?;
        }
        Ok(answer.trim().to_owned())
    }
}

fn not_confirmed_error() -> Failure {
    Failure::new(Code::Other, "not confirmed; nothing was changed")
}

/// Whether to prompt the user, or to assume yes because of `-y` or `TEMPS_YES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmMode {
    AssumeYes,
    Prompt,
}
