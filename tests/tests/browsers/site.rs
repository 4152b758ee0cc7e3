//! A static site as a bundler would build it: one HTML page, plus an entry script, a lazy chunk and a
//! stylesheet that have content-hashed names.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use temps_tests::error::{Result, TestError};

pub(crate) const PROJECT: &str = "site";
pub(crate) const HOLD_DIR: &str = "hold";

const PYTHON: &str = "/usr/bin/python3";

/// A Python static file server. It raises the listen backlog, because the default of 5 drops connections on a
/// busy machine. While the directory `HOLD` exists, only the first new instance starts to listen.
const SERVER_SCRIPT: &str = r#"import functools, http.server, os, time
try:
    os.mkdir(os.environ["HOLD"] + "/first")
except OSError:
    while os.path.exists(os.environ["HOLD"]):
        time.sleep(0.05)
http.server.ThreadingHTTPServer.request_queue_size = 128
handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory="public")
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), handler).serve_forever()
"#;

/// Writes a version of the site below `parent` and returns its directory.
pub(crate) fn write(parent: &Path, version: &str) -> Result<String> {
    if !Path::new(PYTHON).exists() {
        return Err(TestError::new(format!("{PYTHON} is not installed")));
    }
    let dir = parent.join(format!("{PROJECT}-{version}"));
    let public_dir = dir.join("public");
    fs::create_dir_all(public_dir.join("assets"))?;
    let write_asset = |stem: &str, extension: &str, content: String| -> Result<String> {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let path = format!("assets/{stem}-{:016x}.{extension}", hasher.finish());
        fs::write(public_dir.join(&path), content)?;
        Ok(format!("/{path}"))
    };
    let style_url = write_asset("style", "css", format!(":root {{ --version: {version}; }}\n"))?;
    // The page does not reference this chunk, so it is only requested after a click.
    let chunk_url = write_asset("chart", "js", format!("export const version = '{version}';\n"))?;
    let entry_source =
        format!("window.app = {{ version: '{version}', loadChart: () => import('{chunk_url}') }};\n");
    let entry_url = write_asset("main", "js", entry_source)?;
    let page = format!(
        r#"<!doctype html>
<title>{version}</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="{style_url}">
<script type="module" src="{entry_url}"></script>
"#
    );
    fs::write(public_dir.join("index.html"), page)?;
    fs::write(dir.join("server.py"), SERVER_SCRIPT)?;
    let hold = parent.join(HOLD_DIR);
    let settings = format!(
        r#"[processes.web]
command = "{PYTHON} server.py"
instances = 3

[health]
interval = "500ms"
timeout = "5s"
start_period = "5m"

[rollback]
watch = "1s"

[env]
HOLD = {hold:?}
"#
    );
    fs::write(dir.join("temps.toml"), settings)?;
    Ok(dir.to_string_lossy().into_owned())
}
