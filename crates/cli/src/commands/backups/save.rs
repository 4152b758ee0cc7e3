//! `temps backups save`: downloads a cluster backup to a file.

use std::path::Path;

use serde_json::json;
use temps_core::text;
use temps_wire::client::Client;
use temps_wire::proto::SaveBackupRequest;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::output_file::{self, Content};
use crate::screen::escape;

pub(in crate::commands) async fn download(client: &Client) -> Result<Vec<u8>, Failure> {
    let backup = client
        .call(|mut api| async move {
            let mut chunks = api.save_backup(SaveBackupRequest {}).await?.into_inner();
            let mut backup = Vec::new();
            while let Some(chunk) = chunks.message().await? {
                backup.extend_from_slice(&chunk.data);
            }
            Ok(tonic::Response::new(backup))
        })
        .await?;
    Ok(backup)
}

pub(super) async fn run(console: &mut Console, file: &Path) -> Result<Code, Failure> {
    let backup = download(&console.client()?).await?;
    if file == Path::new("-") {
        console.screen.write_stdout(&backup)?;
        return Ok(Code::Success);
    }
    output_file::write(&console.cwd.join(file), Content::Backup, &backup)?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "file": file, "bytes": backup.len() }))?;
    } else {
        let name = escape(&file.display().to_string());
        console.screen.print(&format!("Saved a backup to {name} ({}).", text::bytes(backup.len() as u64)))?;
        console.screen.note(&format!("Verify it with  temps backups check {name} --key-file KEY"));
    }
    Ok(Code::Success)
}
