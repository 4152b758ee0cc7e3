//! Signs a browser in to the dashboard.

use super::chrome::{Chrome, Viewport};
use crate::check_eq;
use crate::cluster::Cluster;
use crate::error::{Result, TestError};

const DESKTOP_VIEWPORT: Viewport = Viewport { width: 1_280, dark: false };

/// Creates an admin and returns a browser signed in as that user at `node`.
pub fn sign_in(cluster: &Cluster, name: &str, node: usize) -> Result<Chrome> {
    let new_user = cluster.cli().json(&["people", "add", name, "--role", "admin"])?;
    let code = new_user["code"]
        .as_str()
        .ok_or_else(|| TestError::new(format!("no invitation code in {new_user}")))?;
    let browser_dir = cluster.root().join(format!("browser-{name}"));
    std::fs::create_dir_all(&browser_dir)?;
    let chrome = Chrome::start(&browser_dir, cluster.nodes.iter().map(|node| node.config.listen_addr))?;
    chrome.set_viewport(DESKTOP_VIEWPORT)?;
    chrome.open(&url_at(cluster, node, "/"))?;
    check_eq!(chrome.url()?.path(), "/sign-in", "redirect for an anonymous user");
    chrome.open(&url_at(cluster, node, "/code"))?;
    for (field, text) in
        [("code", code), ("password", "correct horse battery"), ("again", "correct horse battery")]
    {
        chrome.fill_input(&format!("input[name={field}]"), text)?;
    }
    chrome.click("button")?;
    chrome.await_text("nav", "Projects")?;
    Ok(chrome)
}

#[must_use]
pub fn url_at(cluster: &Cluster, node: usize, path: &str) -> String {
    format!("https://{}{path}", cluster.nodes[node].config.listen_addr)
}
