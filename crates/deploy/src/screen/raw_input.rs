//! Reads from a terminal in raw mode, in which the program must handle echo, editing keys and Ctrl-C.

use std::io::{BufRead, Write};

use crate::exit::{Code, Failure};

/// What Linux makes of a Ctrl-D that was sent before the terminal switched to raw mode.
const EARLY_CTRL_D: u8 = 0x00;
const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const CTRL_W: u8 = 0x17;
const CTRL_Z: u8 = 0x1a;
const CTRL_BACKSLASH: u8 = 0x1c;
const DELETE: u8 = 0x7f;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// Reads one line, and returns it without its newline.
    EndOfLine,
    /// Reads until Ctrl-D. As in a terminal's normal mode, the key must be pressed twice within a line, so that a
    /// user's second Ctrl-D does not end their shell.
    EndOfInput,
}

pub(super) fn read(input: impl BufRead, mut echo: impl Write, until: Until) -> Result<Vec<u8>, Failure> {
    let (mut text, mut line, mut previous) = (Vec::new(), Vec::new(), 0);
    for byte in input.bytes() {
        let byte = Some(byte?).filter(|byte| *byte != EARLY_CTRL_D).unwrap_or(CTRL_D);
        match byte {
            // None of these keys may become an invisible part of a secret.
            CTRL_C | CTRL_Z | CTRL_BACKSLASH => return Err(Failure::new(Code::Interrupted, "interrupted")),
            b'\r' | b'\n' | CTRL_D if until == Until::EndOfLine => return Ok(line),
            CTRL_D if line.is_empty() => return Ok(text),
            CTRL_D => text.append(&mut line),
            b'\n' if previous == b'\r' => {}
            b'\r' | b'\n' => text.extend(line.drain(..).chain(*b"\n")),
            BACKSPACE | DELETE | CTRL_W | CTRL_U => {
                let kept = kept_len(&line, byte);
                for _ in String::from_utf8_lossy(&line.split_off(kept)).chars() {
                    echo.write_all(&[BACKSPACE, b' ', BACKSPACE])?;
                }
            }
            _ => {
                line.push(byte);
                echo.write_all(&[byte])?;
            }
        }
        previous = byte;
    }
    // Windows reports Ctrl-Z as the end of the input.
    text.append(&mut line);
    Ok(text)
}

/// Returns how many bytes of `line` remain after an editing key, which erases the line, a word or a character.
fn kept_len(line: &[u8], key: u8) -> usize {
    let is_continuation = |byte: &u8| byte & 0xc0 == 0x80;
    match key {
        CTRL_U => 0,
        CTRL_W => line.trim_ascii_end().iter().rposition(u8::is_ascii_whitespace).map_or(0, |at| at + 1),
        _ => line.iter().rposition(|byte| !is_continuation(byte)).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::{Until, read};
    use crate::exit::Code;

    #[test]
    fn keys_act_as_in_a_terminals_normal_mode() {
        for (keys, until, expected) in [
            ("one\rtwo\r", Until::EndOfLine, Ok("one")),
            ("one\rtwo\r\n\nthree\n\x04unread", Until::EndOfInput, Ok("one\ntwo\n\nthree\n")),
            ("one\n\0unread", Until::EndOfInput, Ok("one\n")),
            ("one\x04\x04unread", Until::EndOfInput, Ok("one")),
            ("aü\x7fb\r\x7fwrong\x15c wrong \x17d\r\x04", Until::EndOfInput, Ok("ab\nc d\n")),
            ("one\rtw\x03", Until::EndOfInput, Err(Code::Interrupted)),
            ("one\x1a\r", Until::EndOfLine, Err(Code::Interrupted)),
        ] {
            let result = read(keys.as_bytes(), std::io::sink(), until).map_err(|failure| failure.code);
            assert_eq!(result, expected.map(Vec::from), "{keys:?}");
        }
    }
}
