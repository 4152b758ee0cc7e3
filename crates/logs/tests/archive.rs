//! The archive, on real files.

#![cfg(test)]

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use temps_core::model::{DAY, EnvironmentId, HOUR, InstanceId, MINUTE, Millis, ReleaseId};
use temps_core::text::log_level::LogLevel;
use temps_core::text::log_stream::LogStream;
use temps_logs::requests::{PathCounts, PathRow, Report};
use temps_logs::{Archive, Encoder, Hit, Limits, NANOS_PER_MS, Origin, Page, Query};

const SHOP: EnvironmentId = EnvironmentId(1);
const BLOG: EnvironmentId = EnvironmentId(2);
const START: Millis = 20_000 * DAY;
const LIMITS: Limits = Limits { keep: 7 * DAY, max_bytes: u64::MAX };

struct Node {
    archive: Archive,
    dir: TempDir,
    limits: Limits,
}

fn origin(instance: u64) -> Origin {
    Origin {
        instance: Some(InstanceId(instance)),
        release: Some(ReleaseId(instance)),
        process: "job.report".to_owned(),
    }
}

impl Node {
    fn new(limits: Limits) -> Self {
        let dir = TempDir::new().unwrap();
        Self { archive: Archive::open(dir.path().to_owned(), limits), dir, limits }
    }

    fn restart(&mut self) {
        self.archive = Archive::open(self.dir.path().to_owned(), self.limits);
    }

    fn write(&self, environment: EnvironmentId, instance: u64, at: Millis, text: &str) {
        let mut encoder = Encoder::after(self.archive.checkpoint(environment, &origin(instance)));
        text.lines().for_each(|line| encoder.push(at, LogStream::Err, true, line.as_bytes()));
        self.archive.append_output(environment, &origin(instance), &encoder.take().unwrap()).unwrap();
    }

    fn search(&self, query: &Query, now: Millis) -> Page {
        let mask = |text: &[u8]| String::from_utf8_lossy(text).replace("hunter2", "***").into_bytes();
        self.archive.search(query, &mask, now, &|| false).unwrap()
    }

    fn files(&self, dir: impl AsRef<Path>) -> Vec<PathBuf> {
        fs::read_dir(self.dir.path().join(dir)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn bytes(&self, dir: &str) -> u64 {
        self.files(dir).iter().map(|file| file.metadata().unwrap().len()).sum()
    }
}

/// Returns the text of each hit, oldest first.
fn texts(hits: &[Hit]) -> Vec<String> {
    let text = |hit: &Hit| {
        Vec::from_iter(hit.lines.iter().map(|line| String::from_utf8_lossy(&line.text))).join("\n")
    };
    hits.iter().rev().map(text).collect()
}

fn query(text: &str) -> Query {
    Query { text: text.to_owned(), ..Query::new(SHOP, 100) }
}

#[test]
fn finds_an_entry_far_back_with_its_traceback_and_context() {
    let mut node = Node::new(LIMITS);
    let traceback = "Traceback (most recent call last):\n  File \"Zölle.py\"\nKeyError: 'CH'";
    node.write(SHOP, 1, START, &format!("first\nbefore\n{traceback}\nafter\nlast"));
    node.write(BLOG, 2, START, traceback);
    for hour in 1..48 {
        node.write(SHOP, 1, START + hour * HOUR, &"GET / 200\n".repeat(5_000));
    }
    node.restart();
    for query in [query("ZÖLLE.py"), query("keyerror"), Query { min_level: LogLevel::Error, ..query("") }] {
        let page = node.search(&query, START);
        assert_eq!(
            (texts(&page.hits), page.start, &page.hits[0].origin),
            (vec![traceback.to_owned()], None, &origin(1))
        );
    }
    let page = node.search(&Query { context: 1, ..query("'CH'") }, START);
    assert_eq!(texts(&page.hits), [format!("before\n{traceback}\nafter")]);
    for text in ["Z.lle", "1728000", " 2.> "] {
        assert_eq!(
            node.search(&query(text), START).hits,
            [],
            "{text} is neither a pattern, nor part of a line"
        );
    }
}

#[test]
fn pages_return_every_match_once() {
    let node = Node::new(LIMITS);
    let mut expected = Vec::new();
    for step in 0..60 {
        for instance in 1..=3 {
            let lines = [0, 1].map(|n| format!("order {step} {instance} {n}"));
            node.write(SHOP, instance, START + step * HOUR, &format!("{}\nnoise\n{}", lines[0], lines[1]));
            expected.extend(lines);
        }
    }
    let (mut found, mut end) = (Vec::new(), Some(u64::MAX));
    while let Some(until) = end {
        let page = node.search(&Query { period: 0..until, limit: 7, ..query("order") }, START);
        assert!((1..=9).contains(&page.hits.len()));
        found.extend(texts(&page.hits));
        end = page.start;
    }
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn search_of_the_last_hour_does_not_read_older_days() {
    let node = Node::new(LIMITS);
    (0..3).for_each(|day| node.write(SHOP, 1, START + day * DAY, &format!("day {day}")));
    for file in
        node.files("1/output").iter().filter(|file| file.extension().is_some_and(|name| name == "zst"))
    {
        fs::write(file, "damaged").unwrap();
    }
    let last_hour = Query { period: (START + 2 * DAY - HOUR) * NANOS_PER_MS..u64::MAX, ..query("day") };
    let page = node.search(&last_hour, START);
    assert_eq!((texts(&page.hits), page.notices), (vec!["day 2".to_owned()], vec![]));
    let notices = texts(&node.search(&query("day"), START).notices);
    assert!(notices.len() == 2 && notices[0].contains("cannot be read"), "{notices:?}");
}

#[test]
fn a_later_secret_is_masked_and_cannot_be_guessed() {
    let node = Node::new(LIMITS);
    node.write(SHOP, 1, START, "password hunter2");
    assert_eq!(texts(&node.search(&query("password"), START).hits), ["password ***"]);
    assert_eq!(node.search(&query("password h"), START), Page::default());
}

#[test]
fn noisy_environment_loses_only_its_own_lines_and_every_gap_is_said() {
    let mut node = Node::new(Limits { max_bytes: 200_000, ..LIMITS });
    node.write(SHOP, 1, START, "quiet");
    let mut number = 1_u64;
    for instance in 2..30 {
        let noise = String::from_iter((0..2_000).map(|_| {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            format!("{number:x}\n")
        }));
        node.write(BLOG, instance, START + instance, &noise);
        node.archive.finish_output(BLOG, &origin(instance)).unwrap();
    }
    node.archive.enforce_limits(START + HOUR).unwrap();
    node.restart();
    assert!((100_000..200_000).contains(&node.bytes("2/output")));
    let page = node.search(&query(""), START + HOUR);
    assert_eq!((texts(&page.hits), page.notices), (vec!["quiet".to_owned()], vec![]));
    let notices =
        texts(&node.search(&Query { environment: BLOG, ..query("no such line") }, START + HOUR).notices);
    assert!(notices.len() == 1 && notices[0].contains("share of this node's disk"), "{notices:?}");

    (1..=3).for_each(|n| {
        node.archive
            .add_gap(SHOP, &origin(1), START + (n - 1) * MINUTE..=START + n * MINUTE, "lines were dropped")
            .unwrap()
    });
    assert_eq!(
        texts(&node.search(&query("x"), START).notices),
        ["temps: lines were dropped (3 times in the next 3m)"]
    );
    let inside =
        Query { period: (START + 10_000) * NANOS_PER_MS..(START + 20_000) * NANOS_PER_MS, ..query("x") };
    assert_eq!(texts(&node.search(&inside, START).notices), ["temps: lines were dropped (in the next 50s)"]);
    node.archive.enforce_limits(START + 8 * DAY).unwrap();
    let page = node.search(&query(""), START + 8 * DAY);
    assert_eq!(
        (page.hits.len(), texts(&page.notices)),
        (0, vec!["temps: earlier lines have expired; this node keeps them for 7d".to_owned()])
    );
}

#[test]
fn half_a_line_from_a_crash_does_not_damage_the_next() {
    let mut node = Node::new(LIMITS);
    node.write(SHOP, 1, START, "one\ntwo");
    let file = &node.files("1/output")[0];
    fs::File::options().write(true).open(file).unwrap().set_len(node.bytes("1/output") - 2).unwrap();
    node.restart();
    let mut is_stored = node.archive.checkpoint(SHOP, &origin(1)).unwrap().is_stored();
    assert_eq!([START, START].map(&mut is_stored), [true, false]);
    node.write(SHOP, 1, START, "two");
    assert_eq!(texts(&node.search(&query(""), START).hits), ["one", "two"]);
}

#[test]
fn a_million_paths_stay_within_the_bound_and_do_not_hide_a_failing_one() {
    let mut node = Node::new(LIMITS);
    let row = |path, failed| PathRow {
        path,
        release: Some(ReleaseId(1)),
        counts: PathCounts { requests: 1, failed, micros: 900 },
    };
    for second in 0..500 {
        let scanned = (0..2_000).map(|n| row(format!("GET /scan/{}", second * 2_000 + n), 0));
        let report = Report {
            environment: SHOP,
            paths: scanned.chain([row("POST /checkout".to_owned(), 1)]).collect(),
            ..Report::default()
        };
        node.archive.add_report(report, &|_| String::new(), &<[u8]>::to_vec, START + second * 1_000).unwrap();
    }
    node.restart();
    let rows = node.archive.count_paths(SHOP, 0..Millis::MAX, &<[u8]>::to_vec, &|| false).unwrap();
    assert!(rows.len() <= 4_096 && node.bytes("1/paths") < 9 * 256 * 70, "{} rows", rows.len());
    assert_eq!(rows.iter().map(|row| row.counts.requests).sum::<u64>(), 1_000_500);
    assert_eq!(rows.iter().find(|row| row.path == "POST /checkout").unwrap().counts.failed, 500);
}

#[test]
fn unreadable_file_is_said_and_hides_no_other() {
    let mut node = Node::new(LIMITS);
    node.write(SHOP, 1, START, "kept");
    fs::create_dir(node.dir.path().join("1/output/2.2.0.web.log")).unwrap();
    node.restart();
    let page = node.search(&query(""), START);
    assert!(texts(&page.hits) == ["kept"] && texts(&page.notices)[0].contains("cannot be read"), "{page:?}");
}
