//! Finds pages by following links, and checks each of them at the width of a desktop and of a phone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use temps_tests::check;
use temps_tests::clients::chrome::{Chrome, Viewport};
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::cluster::Cluster;
use temps_tests::error::{Context, Result};
use temps_tests::services::npm;

const DESKTOP: Viewport = Viewport { width: 1_280, dark: false };
const PHONE: Viewport = Viewport { width: 375, dark: false };
const DARK: Viewport = Viewport { dark: true, ..DESKTOP };
/// How many pages are visited whose paths differ only in a number. Deployments differ the most.
const MAX_DEPLOYMENTS: usize = 6;
const MAX_OTHERS: usize = 2;

const LINKS: &str = "return [...document.querySelectorAll('a[href]:not([download])')]
    .filter(link => link.origin == location.origin && !link.getAttribute('href').startsWith('#'))
    .map(link => link.pathname + link.search)";
/// A page with the status 503 would reload itself during its check.
const STATUS: &str = "const status = performance.getEntriesByType('navigation')[0].responseStatus;
    if (status == 503) window.stop();
    return status";
const AXE_FINDINGS: &str = "return axe.run({ preload: false, resultTypes: ['violations'] }).then(result => result.violations
    .filter(rule => ['serious', 'critical'].includes(rule.impact))
    .map(rule => `${rule.id}: ${rule.help}: ${rule.nodes.slice(0, 3).map(node => node.html.slice(0, 120))}`))";

/// A signed-in browser, and what it has found wrong so far.
pub(super) struct Survey {
    pub(super) chrome: Chrome,
    /// The start of the screenshots' names.
    name: &'static str,
    origin: String,
    axe: String,
    screenshots: Option<PathBuf>,
    visited: BTreeSet<String>,
    problems: Vec<String>,
}

impl Survey {
    /// Saves screenshots if `TEMPS_SHOTS` names a directory.
    pub(super) fn start(cluster: &Cluster, name: &'static str, user: &str) -> Result<Self> {
        let screenshots = std::env::var_os("TEMPS_SHOTS").map(PathBuf::from);
        screenshots.iter().try_for_each(fs::create_dir_all)?;
        Ok(Self {
            axe: fs::read_to_string(npm::package("axe-core", "4.14.2")?.join("axe.min.js"))?,
            chrome: sign_in(cluster, user, 0)?,
            name,
            origin: url_at(cluster, 0, ""),
            screenshots,
            visited: BTreeSet::new(),
            problems: Vec::new(),
        })
    }

    pub(super) fn open(&self, path: &str) -> Result {
        self.chrome.open(&format!("{}{path}", self.origin))
    }

    /// Checks the pages that links lead to from the home page. Each must have one of `statuses`.
    pub(super) fn follow_links(&mut self, statuses: &[u64]) -> Result {
        let mut queue = VecDeque::from(["/".to_owned()]);
        let mut counts = BTreeMap::<_, usize>::new();
        while let Some(path) = queue.pop_front() {
            let (kind, limit) = kind_of(&path);
            let count = counts.entry(kind).or_default();
            if *count >= limit || self.visited.contains(&path) {
                continue;
            }
            *count += 1;
            self.visit(&path, statuses)?;
            queue.extend(strings(&self.chrome.evaluate(LINKS)?));
        }
        Ok(())
    }

    pub(super) fn visit(&mut self, path: &str, statuses: &[u64]) -> Result {
        self.open(path)?;
        self.check_current(path, statuses)
    }

    /// Checks the page that the browser shows.
    pub(super) fn check_current(&mut self, label: &str, statuses: &[u64]) -> Result {
        self.visited.insert(label.to_owned());
        let problems = self.inspect(label, statuses).context(label)?;
        self.problems.extend(problems.iter().map(|problem| format!("{label}: {problem}")));
        Ok(())
    }

    /// Fails if a page had a problem, or if one of `expected` was not reached.
    pub(super) fn finish(self, expected: &[&str]) -> Result {
        check!(self.problems.is_empty(), "these pages have problems:\n{}", self.problems.join("\n"));
        for path in expected {
            check!(self.visited.contains(*path), "no link leads to {path}, only to {:?}", self.visited);
        }
        Ok(())
    }

    fn inspect(&self, label: &str, statuses: &[u64]) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let status = self.chrome.evaluate(STATUS)?.as_u64().unwrap_or_default();
        if !statuses.contains(&status) {
            problems.push(format!("the status is {status}"));
        }
        self.save(label)?;
        self.chrome.evaluate(&self.axe)?;
        for viewport in [PHONE, DESKTOP] {
            self.chrome.set_viewport(viewport)?;
            for script in [include_str!("layout.js"), AXE_FINDINGS] {
                let found = strings(&self.chrome.evaluate(script)?);
                problems.extend(found.iter().map(|problem| format!("at {} px, {problem}", viewport.width)));
            }
        }
        // The browser logs the status of a page as an error.
        let own_status = format!("responded with a status of {status}");
        problems.extend(self.chrome.console_errors()?.into_iter().filter(|line| !line.contains(&own_status)));
        Ok(problems)
    }

    fn save(&self, label: &str) -> Result {
        let Some(directory) = &self.screenshots else { return Ok(()) };
        let words = label.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        let name =
            Vec::from_iter([self.name].into_iter().chain(words.map(|word| &word[..word.len().min(12)])));
        let file = |suffix| directory.join(format!("{}.{suffix}", name.join("-")));
        let html = self.chrome.evaluate("return document.documentElement.outerHTML")?;
        fs::write(file("html"), format!("<!doctype html>{}", html.as_str().unwrap_or_default()))?;
        for (suffix, viewport) in [("light.png", DESKTOP), ("dark.png", DARK), ("phone.png", PHONE)] {
            fs::write(file(suffix), self.chrome.screenshot(viewport)?)?;
        }
        Ok(())
    }
}

/// Returns what pages like the one at `path` have in common, and how many of them are visited.
fn kind_of(path: &str) -> (String, usize) {
    if let Some((page, query)) = path.split_once('?') {
        let tab = page.rsplit('/').next().unwrap_or_default().trim_matches(char::is_numeric);
        let names = query.split('&').filter_map(|pair| pair.split('=').next());
        return (format!("{tab}?{}", Vec::from_iter(names).join("&")), 1);
    }
    let kind = path.replace(char::is_numeric, "");
    let limit = if kind == "/deployments/" { MAX_DEPLOYMENTS } else { MAX_OTHERS };
    (kind, limit)
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}
