//! The Windows console, set up to behave like a Unix terminal.

use std::io;
use std::time::Duration;

use crossterm_winapi::{ConsoleMode, Handle, ScreenBuffer};
use tokio::time::{Interval, interval};

// Flags of `SetConsoleMode`.
const ENABLE_PROCESSED_INPUT: u32 = 0x1;
const ENABLE_LINE_INPUT: u32 = 0x2;
const ENABLE_ECHO_INPUT: u32 = 0x4;
const ENABLE_VIRTUAL_TERMINAL_INPUT: u32 = 0x200;
const ENABLE_VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;

/// Windows has no signal for a resized console, so the size is polled.
const RESIZE_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn size() -> Option<(u16, u16)> {
    let window = ScreenBuffer::current().ok()?.info().ok()?.terminal_window();
    Some((
        (window.right - window.left + 1).try_into().ok()?,
        (window.bottom - window.top + 1).try_into().ok()?,
    ))
}

/// Makes the console interpret escape codes, and returns whether it does.
pub fn enable_escape_codes() -> bool {
    // Without a console, the terminal is an emulator such as Git Bash's.
    let Ok(console) = ConsoleMode::new() else { return true };
    console.mode().and_then(|mode| console.set_mode(mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING)).is_ok()
}

pub struct ResizeEvents {
    ticks: Interval,
    size: Option<(u16, u16)>,
}

impl ResizeEvents {
    pub fn new() -> io::Result<Self> {
        Ok(Self { ticks: interval(RESIZE_POLL_INTERVAL), size: size() })
    }

    /// Completes when the console's size has changed.
    pub async fn next(&mut self) {
        while self.size == size() {
            self.ticks.tick().await;
        }
        self.size = size();
    }
}

pub(super) struct Mode {
    console: ConsoleMode,
    flags: u32,
}

/// Switches to raw mode, in which keys arrive as escape codes, and returns the previous mode.
pub(super) fn enter_raw_mode() -> io::Result<Mode> {
    let console = ConsoleMode::from(Handle::current_in_handle()?);
    let flags = console.mode()?;
    let line_editing = ENABLE_PROCESSED_INPUT | ENABLE_LINE_INPUT | ENABLE_ECHO_INPUT;
    console.set_mode(flags & !line_editing | ENABLE_VIRTUAL_TERMINAL_INPUT)?;
    Ok(Mode { console, flags })
}

pub(super) fn set_mode(mode: &Mode) -> io::Result<()> {
    mode.console.set_mode(mode.flags)
}
