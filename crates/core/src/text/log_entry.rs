//! Groups the lines of one output stream into entries, so that an error stays together with its traceback.

use super::log_level::LogLevel;

/// Beginnings of unindented lines that continue an entry, in Java, Python, PHP, Go, Rust and JavaScript.
const CONTINUATIONS: [&str; 9] = [
    "Caused by:",
    "During handling of",
    "The above exception",
    "Stack trace:",
    "goroutine ",
    "created by ",
    "stack backtrace:",
    "note: run with",
    "}",
];
const PYTHON_TRACEBACK: &[u8] = b"Traceback (most recent call last)";

/// The entry to which a stream's latest line belongs.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenEntry {
    level: LogLevel,
    /// Whether the entry has a Python traceback whose last line, the exception, is still to come.
    awaits_exception: bool,
    /// Whether a Python traceback has ended, and no line has linked it to the next.
    has_exception: bool,
    has_goroutine: bool,
}

impl OpenEntry {
    /// Returns the level of the next line, and whether the line continues the entry instead of beginning one.
    pub fn push(&mut self, line: &[u8]) -> (LogLevel, bool) {
        let is_indented = line.first().is_none_or(u8::is_ascii_whitespace);
        let is_error = self.level == LogLevel::Error;
        let continues = is_indented || self.awaits_exception || is_error && self.is_traceback_line(line);
        if !continues {
            *self = Self::default();
        }
        self.level = self.level.max(LogLevel::detect(line));
        if !is_indented {
            self.has_exception = self.awaits_exception;
        }
        self.awaits_exception = line.starts_with(PYTHON_TRACEBACK) || self.awaits_exception && is_indented;
        self.has_goroutine |= line.starts_with(b"goroutine ");
        (self.level, continues)
    }

    fn is_traceback_line(self, line: &[u8]) -> bool {
        let has = |part: &[u8]| line.windows(part.len()).any(|window| window == part);
        let is_php_frame = matches!(line, [b'#', digit, ..] if digit.is_ascii_digit());
        CONTINUATIONS.iter().any(|start| line.starts_with(start.as_bytes()))
            || line.starts_with(PYTHON_TRACEBACK) && !self.has_exception
            || is_php_frame
            || self.has_goroutine && line.trim_ascii_end().ends_with(b")")
            || has(b":in `")
            || has(b":in '")
    }
}

#[cfg(test)]
mod tests {
    use super::{LogLevel, OpenEntry};

    #[test]
    fn a_traceback_is_one_entry_with_the_level_of_its_error() {
        for traceback in [
            "Internal Server Error: /checkout\nTraceback (most recent call last):\n  File \"a.py\", line 3\n    \
             rates[country]\nKeyError: 'CH'\n\nThe above exception was the direct cause of the following exception:\n\n\
             Traceback (most recent call last):\n  File \"b.py\", line 9\nshop.Order.DoesNotExist: no order",
            "TypeError: x is not a function\n    at Cart.total (/app/cart.js:88:21) {\n  code: 7\n}",
            "java.lang.IllegalStateException: no\n\tat a.B.c(B.java:1)\nCaused by: x\n\t... 3 more",
            "panic: no rate\n\ngoroutine 1 [running]:\nmain.total(0x1)\n\t/app/main.go:8 +0x1d\ncreated by net/http",
            "PHP Fatal error:  Uncaught Error\nStack trace:\n#0 /app/index.php(3): total()\n#1 {main}",
            "NoMethodError (undefined method)\n\napp/models/cart.rb:12:in 'total'\napp/x.rb:3:in `call'",
        ] {
            let mut entry = OpenEntry::default();
            assert_eq!(entry.push(b"GET / 200"), (LogLevel::Other, false));
            for (index, line) in traceback.lines().enumerate() {
                assert_eq!(entry.push(line.as_bytes()), (LogLevel::Error, index > 0), "{line}");
            }
            assert_eq!(entry.push(b"GET / 200"), (LogLevel::Other, false), "{traceback}");
            assert_eq!(entry.push(b"  indented"), (LogLevel::Other, true));
        }
    }

    #[test]
    fn tracebacks_in_a_row_are_separate_entries() {
        let mut entry = OpenEntry::default();
        let lines = "Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 'CH'\n".repeat(2);
        let continues = Vec::from_iter(lines.lines().map(|line| entry.push(line.as_bytes()).1));
        assert_eq!(continues, [false, true, true].repeat(2));
    }
}
