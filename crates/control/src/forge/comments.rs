//! The preview comment. Each project has one per pull request, which its heading and its author identify.
//! Anybody can post the heading, and many tokens may edit other people's comments.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use temps_core::model::Forge;
use temps_core::text::frozen;

use super::{ErrorKind, ForgeClient, ForgeError};

/// Maximum number of pages of 100 comments to search.
const MAX_PAGES: usize = 30;
/// Maximum number of comments to update. There are several only if the deletion of a duplicate has failed.
const MAX_OWN_COMMENTS: usize = 3;

/// The comments of a pull request that start with the heading.
struct Matches {
    /// By ID, which is the order of their creation.
    comments: BTreeMap<u64, Comment>,
    /// Whether all pages were searched.
    is_complete: bool,
}

struct Comment {
    author: String,
    text: String,
}

impl ForgeClient {
    /// Creates or updates the project's comment on a pull request.
    pub(crate) async fn upsert_comment(
        &self,
        project: &str,
        number: u64,
        text: &str,
    ) -> Result<(), ForgeError> {
        let heading = frozen::preview_heading(project);
        let text = format!("{heading}\n\n{text}");
        let repository = &self.address.repository;
        let comments_url = match self.forge {
            Forge::Gitlab => format!("{}/{number}/notes", self.pulls_url()),
            Forge::Bitbucket => format!("{}/{number}/comments", self.pulls_url()),
            Forge::Github | Forge::Forgejo | Forge::Git => format!("{repository}/issues/{number}/comments"),
        };
        let (edit_method, edit_url) = match self.forge {
            Forge::Gitlab | Forge::Bitbucket => (Method::PUT, comments_url.clone()),
            Forge::Github | Forge::Forgejo | Forge::Git => {
                (Method::PATCH, format!("{repository}/issues/comments"))
            }
        };
        let body = match self.forge {
            Forge::Bitbucket => json!({ "content": { "raw": text } }),
            _ => json!({ "body": text }),
        };
        let matches = self.find_comments(&comments_url, &heading).await?;
        if !matches.comments.is_empty() && self.account().is_none() {
            // Not every token may do this.
            let user = self.get(&format!("{}/user", self.address.api)).await.unwrap_or_default();
            self.set_account(account_name(&user));
        }
        if matches.by(self.account().as_deref()).is_empty() {
            if !matches.is_complete && (matches.comments.is_empty() || self.account().is_some()) {
                // A new comment would never be found again.
                return Err(ForgeError {
                    reason: format!("the pull request has more than {MAX_PAGES} pages of comments"),
                    kind: ErrorKind::Refused(http::StatusCode::UNPROCESSABLE_ENTITY),
                });
            }
            // The response names the token's account, which may turn out to have a comment already.
            let created = self.write(Method::POST, &comments_url, body.clone()).await?;
            self.set_account(author_name(&created));
            let is_duplicate = !matches.by(self.account().as_deref()).is_empty();
            if let Some(id) = created["id"].as_u64().filter(|_| is_duplicate) {
                self.delete(&format!("{edit_url}/{id}")).await?;
            }
        }
        let own_comments = matches.by(self.account().as_deref());
        for (id, comment) in own_comments {
            if comment.text != text {
                self.write(edit_method.clone(), &format!("{edit_url}/{id}"), body.clone()).await?;
            }
        }
        Ok(())
    }

    fn account(&self) -> Option<String> {
        self.account.lock().clone()
    }

    /// Remembers the name of the token's account, if a response contained it.
    pub(super) fn set_account(&self, name: Option<String>) {
        if name.is_some() {
            *self.account.lock() = name;
        }
    }

    async fn find_comments(&self, comments_url: &str, heading: &str) -> Result<Matches, ForgeError> {
        let parse = |item: &Value| {
            let text = item["body"].as_str().or(item["content"]["raw"].as_str())?;
            let is_match = text.starts_with(heading) && item["deleted"] != true;
            let id = item["id"].as_u64().filter(|_| is_match)?;
            Some((id, Comment { author: author_name(item)?, text: text.to_owned() }))
        };
        let size_parameter = if self.forge == Forge::Bitbucket { "pagelen" } else { "per_page" };
        let mut url = format!("{comments_url}?{size_parameter}=100");
        let mut comments = BTreeMap::new();
        for _ in 0..MAX_PAGES {
            let page = self.page(&url).await?;
            comments.extend(page.items.iter().filter_map(parse));
            let Some(next) = page.next else { return Ok(Matches { comments, is_complete: true }) };
            url = next;
        }
        Ok(Matches { comments, is_complete: false })
    }
}

impl Matches {
    /// Returns the oldest comments of an account, with their IDs.
    fn by(&self, account: Option<&str>) -> Vec<(u64, &Comment)> {
        let comments = self.comments.iter().filter(|(_, comment)| Some(comment.author.as_str()) == account);
        comments.take(MAX_OWN_COMMENTS).map(|(id, comment)| (*id, comment)).collect()
    }
}

fn author_name(comment: &Value) -> Option<String> {
    account_name(&comment["user"]).or_else(|| account_name(&comment["author"]))
}

/// Returns the unique name of a user: `login` on GitHub and Forgejo, `uuid` on Bitbucket, `username` on GitLab.
fn account_name(user: &Value) -> Option<String> {
    ["login", "uuid", "username"].into_iter().find_map(|key| user[key].as_str()).map(str::to_owned)
}
