//! Masks secrets in the lines of a log, also where a long line is stored in parts.

use std::io;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use temps_core::model::Millis;

use super::{LogLine, MAX_LINE_BYTES, Source, to_printable};
use crate::mask::{PendingOutput, SecretMask};

/// Masks the lines of one instance. The first of them may be a part from the middle of a line.
pub(crate) fn masked_lines(
    lines: BoxStream<'static, io::Result<LogLine>>,
    mask: SecretMask,
) -> BoxStream<'static, io::Result<LogLine>> {
    if mask.is_empty() {
        return lines;
    }
    let mut streams = [Source::Out, Source::Err].map(OutputStream::new);
    // `None` marks the end of the log.
    let lines = lines.map(Some).chain(stream::iter([None])).flat_map(move |line| {
        let [out, err] = &mut streams;
        let released = match line {
            Some(Ok(line)) if line.source == Source::Notice => {
                (*out, *err) = (OutputStream::new(Source::Out), OutputStream::new(Source::Err));
                [Some(Ok(line)), None]
            }
            Some(Ok(line)) if line.source == Source::Out => [out.push(&mask, line).map(Ok), None],
            Some(Ok(line)) => [err.push(&mask, line).map(Ok), None],
            Some(Err(error)) => [Some(Err(error)), None],
            None => [out.end(&mask).map(Ok), err.end(&mask).map(Ok)],
        };
        stream::iter(released.into_iter().flatten())
    });
    lines.boxed()
}

/// Prepares the last lines of an instance's output for the replicated log: masks them, and then truncates them.
pub(crate) fn masked_tail(lines: Vec<String>, mask: &SecretMask) -> Vec<String> {
    let mut may_continue_a_line = false;
    let mask_line = |(index, line): (usize, String)| {
        let is_cut = index == 0 || may_continue_a_line;
        may_continue_a_line |= line.len() > MAX_LINE_BYTES / 4;
        let mut pending = if is_cut { PendingOutput::after_gap() } else { PendingOutput::default() };
        to_printable(&mask.finish(&mut pending, line.into()))
    };
    lines.into_iter().enumerate().map(mask_line).collect()
}

/// Standard output or standard error.
struct OutputStream {
    source: Source,
    pending: PendingOutput,
    /// The time of the last part, if that is the end of the output and has no newline.
    unterminated_at: Option<Millis>,
}

impl OutputStream {
    fn new(source: Source) -> Self {
        Self { source, pending: PendingOutput::after_gap(), unterminated_at: None }
    }

    fn push(&mut self, mask: &SecretMask, line: LogLine) -> Option<LogLine> {
        // A part of full length has a continuation, even if that is not in the log yet.
        self.unterminated_at = (!line.is_complete && line.bytes.len() < MAX_LINE_BYTES).then_some(line.at);
        let bytes = match line.is_complete {
            true => mask.finish(&mut self.pending, line.bytes),
            false => mask.feed(&mut self.pending, &line.bytes).into(),
        };
        (line.is_complete || !bytes.is_empty()).then_some(LogLine { bytes, ..line })
    }

    fn end(&mut self, mask: &SecretMask) -> Option<LogLine> {
        let at = self.unterminated_at?;
        let bytes = mask.finish(&mut self.pending, Bytes::new());
        (!bytes.is_empty()).then_some(LogLine { at, source: self.source, is_complete: false, bytes })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt, TryStreamExt, stream};

    use super::{masked_lines, masked_tail};
    use crate::logs::{LogLine, MAX_LINE_BYTES, Source};
    use crate::mask::SecretMask;

    const SECRET: &str = "0123456789abcdefghij";

    /// Returns standard output after masking, without its filler.
    async fn read(parts: &[(Source, &str, bool)]) -> String {
        let to_line = |&(source, text, is_complete): &(Source, &str, bool)| {
            Ok(LogLine { at: 1, source, is_complete, bytes: text.to_owned().into() })
        };
        let lines = stream::iter(Vec::from_iter(parts.iter().map(to_line))).boxed();
        let lines: Vec<_> =
            masked_lines(lines, SecretMask::new([SECRET.into()])).try_collect().await.unwrap();
        let output = lines.iter().filter(|line| line.source == Source::Out);
        output.map(|line| String::from_utf8_lossy(&line.bytes).replace('.', "")).collect()
    }

    fn first_part() -> String {
        format!("{:.>MAX_LINE_BYTES$}", "0123456789")
    }

    #[tokio::test]
    async fn masks_a_secret_in_two_parts_of_a_line() {
        let first = (Source::Out, &*first_part(), false);
        let second = (Source::Out, "abcdefghij and more", true);
        assert_eq!(read(&[first, (Source::Err, "between", true), second]).await, "*** and more");
        assert_eq!(read(&[second]).await, "*** and more", "a tail that begins with the second part");
        assert_eq!(read(&[first]).await, "", "the second part is not written yet");
        assert_eq!(read(&[(Source::Out, "0123456789", false), second]).await, "*** and more");
    }

    #[tokio::test]
    async fn shows_last_words_without_a_newline() {
        assert_eq!(read(&[(Source::Out, &format!("bad key {SECRET}"), false)]).await, "bad key ***");
    }

    #[test]
    fn a_tail_is_masked_before_it_is_truncated() {
        let filler = ".".repeat(390);
        let lines = vec![format!("{filler}{SECRET}"), first_part(), "abcdefghij and more".to_owned()];
        let tail = masked_tail(lines, &SecretMask::new([SECRET.into()]));
        assert_eq!(tail, [format!("{filler}***"), format!("{:.>397}…", ""), "*** and more".to_owned()]);
    }
}
