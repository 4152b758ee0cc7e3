use std::path::Path;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};

use super::{LineSplitter, LogLine, MAX_LINE_BYTES, RotatedLog, Source, Until, last_lines, lines};
use crate::testing::WAIT_TIMEOUT;

fn write_text(log: &mut RotatedLog, text: &[u8]) {
    log.write(&LineSplitter::new(Source::Out).feed(7, text));
}

async fn read_tail(dir: &Path, tail: usize) -> Vec<Vec<u8>> {
    let log_lines: Vec<LogLine> =
        lines(dir.to_owned(), tail, Until::Now).try_collect().await.expect("readable");
    log_lines.into_iter().map(|line| line.bytes.to_vec()).collect()
}

#[test]
fn round_trips_every_byte() {
    let text: Vec<u8> = (0..=255u8).filter(|b| *b != b'\n').collect();
    let mut encoded_line = Vec::new();
    LogLine::encode(1_700_000_000_000, Source::Err, true, &text, &mut encoded_line);
    encoded_line.pop();
    let expected =
        LogLine { at: 1_700_000_000_000, source: Source::Err, is_complete: true, bytes: Bytes::from(text) };
    assert_eq!(LogLine::decode(&Bytes::from(encoded_line)), Some(expected));
    for malformed in
        [&b""[..], b" ", b"x out y", b"1", b"1 out", b"1 zzz y", b"99999999999999999999999 out y"]
    {
        assert_eq!(LogLine::decode(&Bytes::copy_from_slice(malformed)), None);
    }
}

#[test]
fn splits_lines_across_chunk_boundaries() {
    let mut splitter = LineSplitter::new(Source::Out);
    assert_eq!(splitter.feed(1, b"a"), b"");
    assert_eq!(splitter.feed(2, b"b\n\nc"), b"2 out ab\n2 out \n");
    assert_eq!(splitter.finish(3), b"3 out c\n");
    assert_eq!(splitter.finish(3), b"");

    let long_line = vec![b'x'; 2 * MAX_LINE_BYTES + 5];
    let mut encoded_lines = splitter.feed(4, &long_line);
    encoded_lines.extend(splitter.feed(5, b"\n"));
    let parts: Vec<LogLine> = encoded_lines
        .split(|b| *b == b'\n')
        .filter_map(|line| LogLine::decode(&Bytes::copy_from_slice(line)))
        .collect();
    assert_eq!(parts.iter().map(|p| p.is_complete).collect::<Vec<_>>(), [false, false, true]);
    assert_eq!(parts.iter().map(|p| p.bytes.len()).sum::<usize>(), long_line.len());
}

#[tokio::test]
async fn tail_spans_rotated_files() {
    let dir = tempfile::tempdir().expect("a directory");
    assert!(read_tail(dir.path(), 5).await.is_empty());
    let mut log = RotatedLog::new(dir.path(), 100);
    for n in 0..20 {
        write_text(&mut log, format!("line {n:04}\n").as_bytes());
    }
    let total_bytes: u64 = std::fs::read_dir(dir.path())
        .expect("list directory")
        .map(|e| e.expect("entry").metadata().expect("metadata").len())
        .sum();
    assert!(total_bytes <= 300, "{total_bytes} bytes");
    assert_eq!(read_tail(dir.path(), 0).await.len(), 0);
    assert_eq!(read_tail(dir.path(), 1).await, [b"line 0019"]);
    let tail = read_tail(dir.path(), 9).await;
    assert_eq!(tail.first().map(Vec::as_slice), Some(&b"line 0011"[..]));
    assert_eq!(tail.len(), 9);
    assert_eq!(last_lines(dir.path(), 2), ["line 0018", "line 0019"]);
    assert_eq!(read_tail(dir.path(), usize::MAX).await.len(), last_lines(dir.path(), 1_000).len());
}

#[tokio::test]
async fn follows_across_rotation_until_instance_exits() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut log = RotatedLog::new(dir.path(), 64);
    write_text(&mut log, b"before\n");
    let mut stream = Box::pin(lines(dir.path().to_owned(), 10, Until::Exited));
    let first_line = stream.next().await.expect("a line").expect("readable");
    assert_eq!(&first_line.bytes[..], b"before");
    // Read after every write, so that rotation never drops a line before the reader sees it.
    for n in 0..30 {
        write_text(&mut log, format!("line {n}\n").as_bytes());
        let line = stream.next().await.expect("a line").expect("readable");
        assert_eq!(line.bytes, format!("line {n}"));
    }
    write_text(&mut log, b"last\n");
    std::fs::write(dir.path().join("exit.json"), b"{}").expect("write exit file");
    let remaining_lines: Vec<_> = stream.map(|l| l.expect("readable").bytes).collect().await;
    assert_eq!(remaining_lines, ["last"]);
}

#[tokio::test]
async fn slow_log_does_not_block_the_runtime() {
    // Opening a pipe blocks until it has a writer, as a long scan or a busy disk would.
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("create pipe");
    let (has_run_tx, has_run_rx) = std::sync::mpsc::channel();
    let disk = std::thread::spawn(move || {
        let has_other_task_run = has_run_rx.recv_timeout(WAIT_TIMEOUT).is_ok();
        std::fs::write(path, b"").expect("open pipe");
        has_other_task_run
    });
    let mut stream = Box::pin(lines(dir.path().to_owned(), 2_000, Until::Now));
    let _ = tokio::join!(biased; stream.next(), async { has_run_tx.send(()) });
    assert!(disk.join().expect("no panic"), "the read held the runtime's only thread");
}

#[test]
fn tail_is_sanitized_but_not_truncated() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut log = RotatedLog::new(dir.path(), 1_000_000);
    write_text(&mut log, b"\x1b[31mred\x1b[0m\tand\x07 \xff bad\n");
    write_text(&mut log, "ä".repeat(500).as_bytes());
    write_text(&mut log, b"\n");
    let mut splitter = LineSplitter::new(Source::Out);
    let mut long_line = splitter.feed(1, "ä".repeat(500).as_bytes());
    long_line.extend(splitter.finish(1));
    log.write(&long_line);
    let tail = last_lines(dir.path(), 3);
    assert_eq!(tail[0], "red and \u{fffd} bad");
    assert_eq!(tail[2], "ä".repeat(500));
}
