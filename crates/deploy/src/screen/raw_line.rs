//! Reads a line from a terminal in raw mode, in which the program must handle echo, editing keys and Ctrl-C.

use std::io::{BufRead, Write};

use super::RawModeGuard;
use crate::exit::{Code, Failure};

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const DELETE: u8 = 0x7f;

pub(super) fn read(input: impl BufRead, mut echo: impl Write) -> Result<String, Failure> {
    let (_raw_mode, mut line) = (RawModeGuard::enter()?, Vec::new());
    for byte in input.bytes() {
        match byte? {
            b'\r' | b'\n' | CTRL_D => break,
            CTRL_C => return Err(Failure::new(Code::Interrupted, "interrupted")),
            BACKSPACE | DELETE if line.is_empty() => {}
            BACKSPACE | DELETE => {
                // Remove a whole character, which may have several bytes.
                while line.pop().is_some() && str::from_utf8(&line).is_err() {}
                echo.write_all(&[BACKSPACE, b' ', BACKSPACE])?;
            }
            byte => {
                line.push(byte);
                echo.write_all(&[byte])?;
            }
        }
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}
