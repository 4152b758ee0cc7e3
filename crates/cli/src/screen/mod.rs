//! Terminal output of the CLI: output options and tables.

mod colour;
mod table;

use std::io::{self, IsTerminal};

use jiff::tz::TimeZone;
use temps_deploy::screen::enable_escape_codes;

pub use colour::ColourChoice;
pub(crate) use table::Table;
pub(crate) use temps_deploy::screen::{
    ColourMode, ConfirmMode, OutputFormat, OutputOptions, RawModeGuard, ResizeEvents, Screen, Tone, TtyFlags,
    escape, escape_bytes, leave_raw_mode, terminal_size,
};

/// Derives the output options from this process's standard streams and environment variables.
pub(crate) fn detect_options(
    choice: ColourChoice,
    format: OutputFormat,
    zone: TimeZone,
    env_var: impl Fn(&str) -> Option<String>,
) -> OutputOptions {
    let is_tty = TtyFlags {
        stdin: io::stdin().is_terminal(),
        stdout: io::stdout().is_terminal(),
        stderr: io::stderr().is_terminal(),
    };
    let has_escape_codes = (is_tty.stdout || is_tty.stderr) && enable_escape_codes();
    OutputOptions {
        stdout_colours: colour::resolve(choice, is_tty.stdout && has_escape_codes, &env_var),
        stderr_colours: colour::resolve(choice, is_tty.stderr && has_escape_codes, &env_var),
        can_redraw: is_tty.stderr && has_escape_codes && env_var("TERM").is_none_or(|term| term != "dumb"),
        is_tty,
        format,
        zone,
    }
}

pub(crate) mod testing {
    //! A screen that captures its output for tests.

    use std::io::{self, Cursor, Write};
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::{OutputOptions, Screen};

    #[derive(Clone, Default)]
    pub(crate) struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl CapturedOutput {
        pub(crate) fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).expect("the output is UTF-8")
        }
    }

    impl Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a `Screen` that reads `input` as stdin, plus its captured stdout and stderr.
    pub(crate) fn screen(input: &str, options: OutputOptions) -> (Screen, CapturedOutput, CapturedOutput) {
        let (out, err) = (CapturedOutput::default(), CapturedOutput::default());
        let input = Box::new(Cursor::new(input.as_bytes().to_vec()));
        (Screen::new(input, Box::new(out.clone()), Box::new(err.clone()), options), out, err)
    }
}

#[cfg(test)]
mod tests {
    use super::testing::screen;
    use super::{ConfirmMode, OutputOptions, TtyFlags};
    use crate::exit::Code;

    fn terminal_options() -> OutputOptions {
        OutputOptions {
            is_tty: TtyFlags { stdin: true, stdout: true, stderr: true },
            ..OutputOptions::default()
        }
    }

    #[test]
    fn confirm_fails_without_terminal_and_suggests_flag() {
        let (mut screen, out, err) = screen("y\n", OutputOptions::default());
        let failure = screen.confirm("Deploy to production?", ConfirmMode::Prompt).unwrap_err();
        assert_eq!(failure.code, Code::Usage);
        assert!(failure.to_string().contains("-y"), "{failure}");
        assert!(failure.to_string().contains("TEMPS_YES=1"), "{failure}");
        assert_eq!((out.text(), err.text()), (String::new(), String::new()));
    }

    #[test]
    fn assume_yes_skips_prompt() {
        let (mut screen, _, err) = screen("", OutputOptions::default());
        assert!(screen.confirm("Deploy?", ConfirmMode::AssumeYes).is_ok());
        assert_eq!(err.text(), "");
    }

    #[test]
    fn confirm_by_name_requires_exact_name() {
        for (answer, confirmed) in [("shop\n", true), ("y\n", false), ("", false), ("shop2\n", false)] {
            let (mut screen, _, err) = screen(answer, terminal_options());
            assert_eq!(
                screen.confirm_by_name("Remove?", "shop", ConfirmMode::Prompt).is_ok(),
                confirmed,
                "{answer:?}"
            );
            assert_eq!(err.text(), "Remove? type shop to confirm: ");
        }
    }

    #[test]
    fn confirm_prompts_on_stderr_and_accepts_only_yes() {
        for (answer, confirmed) in
            [("y\n", true), ("YES\n", true), ("\n", false), ("n\n", false), ("", false), ("yep\n", false)]
        {
            let (mut screen, out, err) = screen(answer, terminal_options());
            assert_eq!(screen.confirm("Deploy?", ConfirmMode::Prompt).is_ok(), confirmed, "{answer:?}");
            assert_eq!((out.text(), err.text()), (String::new(), "Deploy? [y/N] ".to_owned()));
        }
    }
}
