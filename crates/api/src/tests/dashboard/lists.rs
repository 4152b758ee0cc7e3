//! Submits forms by their paths, and checks the text of pages.

use super::super::cluster::Cluster;
use super::super::http::TestResponse;
use super::{Browser, header};

/// A signed-in user who submits forms with a valid CSRF token.
pub(super) struct DashboardUser<'a> {
    pub(super) browser: Browser<'a>,
    csrf_token: String,
}

impl<'a> DashboardUser<'a> {
    pub(super) async fn sign_in(cluster: &'a Cluster) -> Self {
        let browser = Browser::sign_in(cluster).await;
        let csrf_token = browser.csrf_token("/").await;
        Self { browser, csrf_token }
    }

    pub(super) async fn submit(&self, path: &str, fields: &[(&str, &str)]) -> TestResponse {
        let fields = fields.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let fields: Vec<_> = [("word", self.csrf_token.clone())].into_iter().chain(fields).collect();
        self.browser.post(path, &fields, &[]).await
    }

    /// Submits a form and returns the page that it redirects to.
    pub(super) async fn submit_and_follow(&self, path: &str, fields: &[(&str, &str)]) -> String {
        let response = self.submit(path, fields).await;
        assert_eq!(response.status, 303, "{path}: {}", response.text);
        self.page(header(&response.headers, "location")).await
    }

    pub(super) async fn page(&self, path: &str) -> String {
        let page = self.browser.get(path).await;
        assert_eq!(page.status, 200, "{path}: {}", page.text);
        page.text
    }
}

pub(super) fn assert_contains(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(page.contains(text), "{text:?} is not in {page}");
    }
}

pub(super) fn assert_not_contains(page: &str, texts: &[&str]) {
    for text in texts {
        assert!(!page.contains(text), "{text:?} is in {page}");
    }
}
