//! The page with all problems and warnings that the user may see.

use askama::Template;

use super::layout::Layout;
use super::session::Session;
use super::{PageResult, format, render};

#[derive(Template)]
#[template(path = "problems.html")]
struct ProblemsPage {
    layout: Layout,
    now: u64,
}

pub(super) async fn list_page(session: Session) -> PageResult {
    render(&ProblemsPage { layout: Layout::new(&session, "/").await, now: temps_ledger::wall_clock() })
}
