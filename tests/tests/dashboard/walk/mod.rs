//! Takes forms through four steps in a browser:
//!
//! 1. Untouched: nothing changes. A question is declined.
//! 2. Invalid: the form returns with the message beside its field, with its input, and without its secrets.
//! 3. Valid, with the keyboard: the page reports the result, and the API shows the effect.
//! 4. Valid again, with the mouse, after the effect has been undone.
//!
//! Before the third step, an [`outsider`] sends the same input, and must neither change nor learn anything.

mod browser;
mod case;
mod outsider;
mod steps;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Instant;

use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::dashboard;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use case::{Case, Text};
use outsider::Outsider;

/// A browser that is signed in as the admin `ada` at the first node, and the results of its cases.
pub(crate) struct Walk {
    pub(crate) chrome: Chrome,
    cli: Cli,
    outsider: Outsider,
    origin: String,
    directory: PathBuf,
    listed: BTreeSet<&'static str>,
    passed: RefCell<BTreeSet<&'static str>>,
    failed: RefCell<Vec<&'static str>>,
}

impl Walk {
    /// `forms` are the forms that must have passed a case by the end.
    pub(crate) fn start(cluster: &Cluster, forms: &[&'static str]) -> Result<Self> {
        Ok(Self {
            chrome: dashboard::sign_in(cluster, "ada", 0)?,
            cli: cluster.cli(),
            outsider: Outsider::new(cluster)?,
            origin: dashboard::url_at(cluster, 0, ""),
            directory: cluster.root().to_owned(),
            listed: forms.iter().copied().collect(),
            passed: RefCell::default(),
            failed: RefCell::default(),
        })
    }

    /// Begins a case for a form on the page at `path`. A filter has the name of its template, such as `logs.html`.
    pub(crate) fn form<'a>(&'a self, name: &'static str, path: impl Text + 'a) -> Case<'a> {
        self.form_after(name, move || self.open(&path.get()?))
    }

    /// Begins a case for a form whose page has no address. `reach` takes the browser there before each step.
    pub(crate) fn form_after<'a>(&'a self, name: &'static str, reach: impl Fn() -> Result + 'a) -> Case<'a> {
        Case::new(self, name, Box::new(reach))
    }

    pub(crate) fn open(&self, path: &str) -> Result {
        self.chrome.open(&format!("{}{path}", self.origin))
    }

    /// Fails if a case has failed, or if the cases were not those of the listed forms.
    pub(crate) fn finish(self) -> Result {
        self.outsider.close()?;
        let failed = self.failed.take();
        check!(failed.is_empty(), "these forms have failed, for the reasons above: {failed:?}");
        check_eq!(self.passed.take(), self.listed, "the forms that were submitted");
        Ok(())
    }

    /// Prints the result of a case. A failure does not end the walk, so that one run shows all of them.
    fn record(&self, form: &'static str, started: Instant, result: Result) {
        let line = match result {
            Ok(()) => {
                self.passed.borrow_mut().insert(form);
                format!("{form}: ok in {:.1?}", started.elapsed())
            }
            Err(error) => {
                self.failed.borrow_mut().push(form);
                let page = self.save_page(form).unwrap_or_else(|error| error.to_string());
                format!("{form}: FAILED: {error}\n    {page}")
            }
        };
        // If stderr is closed, `finish` still names the form.
        let _ = writeln!(std::io::stderr(), "{line}");
    }

    fn save_page(&self, form: &str) -> Result<String> {
        let (page, path) = (browser::Page::read(&self.chrome)?, self.directory.join(format!("{form}.html")));
        std::fs::write(&path, &page.html)?;
        Ok(format!("the browser shows {page}; see {}", path.display()))
    }
}
