//! Terminals on Linux and macOS.

use std::io;

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) fn size() -> Option<(u16, u16)> {
    tcgetwinsize(io::stdout()).ok().map(|size| (size.ws_col, size.ws_row))
}

/// Returns whether the terminal interprets escape codes.
pub fn enable_escape_codes() -> bool {
    true
}

pub struct ResizeEvents(Signal);

impl ResizeEvents {
    pub fn new() -> io::Result<Self> {
        signal(SignalKind::window_change()).map(Self)
    }

    /// Completes when the terminal's size has changed.
    pub async fn next(&mut self) {
        self.0.recv().await;
    }
}

pub(super) type Mode = Termios;

/// Switches to raw mode, and returns the previous mode.
pub(super) fn enter_raw_mode() -> io::Result<Mode> {
    let original_mode = tcgetattr(io::stdin())?;
    let mut raw_mode = original_mode.clone();
    raw_mode.make_raw();
    set_mode(&raw_mode)?;
    Ok(original_mode)
}

pub(super) fn set_mode(mode: &Mode) -> io::Result<()> {
    Ok(tcsetattr(io::stdin(), OptionalActions::Now, mode)?)
}
