//! The preview comment. Each project has at most one per pull request, which its heading identifies.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use temps_core::model::Forge;

use super::{ErrorKind, ForgeClient, ForgeError};

/// Maximum number of pages of 100 comments to search.
const MAX_PAGES: usize = 30;
/// Maximum number of comments with the heading to try to update.
const MAX_CANDIDATES: usize = 3;

impl ForgeClient {
    /// Creates or updates the project's comment on a pull request.
    pub(crate) async fn upsert_comment(
        &self,
        project: &str,
        number: u64,
        text: &str,
    ) -> Result<(), ForgeError> {
        let heading = format!("**Preview of {project}**");
        let text = format!("{heading}\n\n{text}");
        let repository = &self.address.repository;
        let comments_url = match self.forge {
            Forge::Gitlab => format!("{}/{number}/notes", self.pulls_url()),
            Forge::Bitbucket => format!("{}/{number}/comments", self.pulls_url()),
            Forge::Github | Forge::Forgejo | Forge::Git => format!("{repository}/issues/{number}/comments"),
        };
        let body = match self.forge {
            Forge::Bitbucket => json!({ "content": { "raw": text } }),
            _ => json!({ "body": text }),
        };
        // Anybody can post the same heading, so a comment that cannot be edited is skipped.
        let candidates = self.find_comments(&comments_url, &heading).await?;
        for (id, current_text) in candidates.into_iter().take(MAX_CANDIDATES) {
            if current_text == text {
                return Ok(());
            }
            let (method, url) = match self.forge {
                Forge::Gitlab | Forge::Bitbucket => (Method::PUT, format!("{comments_url}/{id}")),
                Forge::Github | Forge::Forgejo | Forge::Git => {
                    (Method::PATCH, format!("{repository}/issues/comments/{id}"))
                }
            };
            let result = self.write(method, &url, body.clone()).await;
            if !result.as_ref().is_err_and(ForgeError::is_refusal) {
                return result.map(drop);
            }
        }
        self.write(Method::POST, &comments_url, body).await.map(drop)
    }

    /// Returns the comments that start with `heading` by ID, which is the order of their creation.
    async fn find_comments(
        &self,
        comments_url: &str,
        heading: &str,
    ) -> Result<BTreeMap<u64, String>, ForgeError> {
        let parse = |item: &Value| {
            let text = item["body"].as_str().or(item["content"]["raw"].as_str())?;
            let is_match = text.starts_with(heading) && item["deleted"] != true;
            Some((item["id"].as_u64().filter(|_| is_match)?, text.to_owned()))
        };
        let size_parameter = if self.forge == Forge::Bitbucket { "pagelen" } else { "per_page" };
        let mut url = format!("{comments_url}?{size_parameter}=100");
        let mut comments = BTreeMap::new();
        for _ in 0..MAX_PAGES {
            let page = self.page(&url).await?;
            comments.extend(page.items.iter().filter_map(parse));
            let Some(next) = page.next else { return Ok(comments) };
            url = next;
        }
        if !comments.is_empty() {
            return Ok(comments);
        }
        // A new comment would never be found again.
        Err(ForgeError {
            reason: format!("the pull request has more than {MAX_PAGES} pages of comments"),
            kind: ErrorKind::Refused(http::StatusCode::UNPROCESSABLE_ENTITY),
        })
    }
}
