//! Terminal size and raw mode.

#[cfg_attr(unix, path = "terminal/unix.rs")]
#[cfg_attr(windows, path = "terminal/windows.rs")]
mod system;

pub(super) use system::enable_escape_codes;
pub(crate) use system::{RawModeGuard, ResizeEvents};

/// Columns and rows to assume if the terminal does not report its size.
const DEFAULT_SIZE: (u16, u16) = (80, 24);

/// Returns the terminal size as columns and rows.
pub(crate) fn terminal_size() -> (u16, u16) {
    system::size().filter(|(columns, rows)| *columns > 0 && *rows > 0).unwrap_or(DEFAULT_SIZE)
}
