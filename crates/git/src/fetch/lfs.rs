//! Downloads Git LFS objects with the batch API and its basic transfer. The `git-lfs` program is not used,
//! because it cannot be restricted to validated addresses.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use temps_control::Download;
use temps_deploy::{Code, Failure, escape};
use temps_project::git::LfsFile;
use tokio::io::AsyncWriteExt;
use url::Url;

use super::address::base;
use super::errors::{cannot_fetch, http_failure};
use super::remote::Remote;

const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
/// Objects per batch request, and concurrent downloads. Both are the defaults of `git-lfs`.
const BATCH_SIZE: usize = 100;
const CONCURRENT_DOWNLOADS: usize = 8;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const MAX_REDIRECTS: usize = 5;

/// Where to download an object.
#[derive(Deserialize)]
struct Action {
    href: String,
    header: Option<BTreeMap<String, String>>,
}

/// Downloads the content of `files` to `directory`, named by their hashes. Each object comes from the first of
/// the `servers` that has it.
pub(super) async fn download(servers: &[Remote], files: &[LfsFile], directory: &Path) -> Result<(), Failure> {
    fs::create_dir_all(directory)?;
    let by_hash: BTreeMap<_, _> = files.iter().map(|file| (&file.oid, file)).collect();
    let mut missing: Vec<_> = by_hash.into_values().collect();
    missing.retain(|file| !directory.join(&file.oid).exists());
    let mut first_failure: Option<Failure> = None;
    for server in servers {
        // Every server after the first hosts a fork of the repository.
        let is_fork = first_failure.take().is_some();
        for batch in std::mem::take(&mut missing).chunks(BATCH_SIZE) {
            let response = request_batch(server, batch).await.map_err(|failure| {
                if is_fork && failure.code == Code::Usage {
                    let help =
                        "(let the token read the fork, or push the commit to a branch of this repository)";
                    cannot_fetch("the Git LFS files of the fork", failure.help(help))
                } else {
                    cannot_fetch("the Git LFS files", failure)
                }
            })?;
            let mut actions = Vec::new();
            for &file in batch {
                match find_action(&response, file) {
                    Ok(action) => actions.push((file, action)),
                    Err(failure) => {
                        first_failure.get_or_insert_with(|| about_file(file, failure));
                        missing.push(file);
                    }
                }
            }
            let downloads = stream::iter(actions).map(|(file, action)| async move {
                save(server, action, file, directory).await.map_err(|failure| about_file(file, failure))
            });
            downloads.buffer_unordered(CONCURRENT_DOWNLOADS).try_collect::<()>().await?;
        }
    }
    first_failure.map_or(Ok(()), Err)
}

fn about_file(file: &LfsFile, failure: Failure) -> Failure {
    cannot_fetch(&format!("the Git LFS file {}", escape(&String::from_utf8_lossy(&file.path))), failure)
}

async fn request_batch(server: &Remote, files: &[&LfsFile]) -> Result<Value, Failure> {
    let objects: Vec<_> = files.iter().map(|file| json!({ "oid": file.oid, "size": file.size })).collect();
    let body = json!({ "operation": "download", "transfers": ["basic"], "objects": objects }).to_string();
    let headers = vec![("Accept".to_owned(), MEDIA_TYPE.to_owned())];
    let mut response =
        send(server, &format!("{}/objects/batch", base(&server.url)), headers, Some(&body)).await?;
    serde_json::from_slice(&read_body(&mut response).await?)
        .map_err(|_| Failure::other(format!("the response of {} is not valid JSON", server.url)))
}

fn find_action(response: &Value, file: &LfsFile) -> Result<Action, Failure> {
    let mut objects = response["objects"].as_array().into_iter().flatten();
    let object = objects.find(|object| object["oid"] == file.oid).unwrap_or(&Value::Null);
    Action::deserialize(&object["actions"]["download"]).map_err(|_| {
        let status = object["error"]["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(404);
        let message = object["error"]["message"].as_str().unwrap_or("no download address");
        http_failure(
            status,
            format!(
                "the server reports {message:?}; upload it with `git lfs push --all`, then push a new commit"
            ),
        )
    })
}

async fn save(server: &Remote, action: Action, file: &LfsFile, directory: &Path) -> Result<(), Failure> {
    let mut response =
        send(server, &action.href, action.header.into_iter().flatten().collect(), None).await?;
    let mut output = tokio::fs::File::create(directory.join(&file.oid)).await?;
    let (mut hasher, mut size) = (Sha256::new(), 0);
    while size <= file.size
        && let Some(chunk) = response.next_chunk().await.map_err(Failure::other)?
    {
        size += chunk.len() as u64;
        hasher.update(&chunk);
        output.write_all(&chunk).await?;
    }
    output.flush().await?;
    if size == file.size && hex::encode(hasher.finalize()) == file.oid {
        Ok(())
    } else {
        Err(Failure::usage("the server sent content that does not match the pointer"))
    }
}

/// Sends a request and follows redirects, which often lead to an object store. `headers` go only to the first
/// origin.
async fn send(
    server: &Remote,
    url: &str,
    mut headers: Vec<(String, String)>,
    body: Option<&str>,
) -> Result<Download, Failure> {
    let mut url = Url::parse(url).map_err(|_| Failure::usage("the server sent an invalid address"))?;
    for _ in 0..=MAX_REDIRECTS {
        let body = body.map(|body| (MEDIA_TYPE, body.to_owned().into()));
        let mut response = server.request(&url, &headers, body).await?;
        if let Some(target) = response.redirect.take() {
            if target.origin() != url.origin() {
                headers.retain(|(name, _)| name == "Accept");
            }
            url = target;
        } else if response.status == 200 {
            return Ok(response);
        } else {
            let body = read_body(&mut response).await.unwrap_or_default();
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            let detail = body["message"].as_str().map(|message| format!(": {message}")).unwrap_or_default();
            // The rest of the address may contain a signature.
            let origin = url.origin().ascii_serialization();
            return Err(http_failure(
                response.status,
                format!("{origin} returned {}{detail}", response.status),
            ));
        }
    }
    Err(Failure::usage(format!("the server redirects more than {MAX_REDIRECTS} times")))
}

async fn read_body(response: &mut Download) -> Result<Vec<u8>, Failure> {
    let mut body = Vec::new();
    while let Some(chunk) = response.next_chunk().await.map_err(Failure::other)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            return Err(Failure::usage("the server's response is too large"));
        }
    }
    Ok(body)
}
