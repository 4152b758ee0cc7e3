//! Files that are served as they are, and how every static site is served.

use super::nginx::{self, Fallback, Hashes, ROOT};
use super::write::Script;
use super::{Detected, PORT, Unclear, Wanted};
use crate::file::Language;

/// A web server that runs without rights and ends what is in flight when it is asked to stop.
pub(super) const SERVER: &str = "nginxinc/nginx-unprivileged:stable-alpine";
/// Where it looks for what is to be served.
const CONFIGURATION: &str = "/etc/nginx/conf.d";

pub(super) fn detect(wanted: Wanted<'_>) -> Result<Detected, Unclear> {
    if !wanted.tree.has("index.html") {
        return Err(Unclear::new(
            "a static site has an index.html at the top of its directory, and there is none",
        )
        .help("deploy the directory that has it, or leave builder = \"static\" out"));
    }
    let seen = "index.html, static site".to_owned();
    let mut script = Script::new(&seen, wanted.options);
    let print = nginx::print(Hashes::ByName, Fallback::NotFound, &[]);
    script
        .from(SERVER, None)
        .line(format!("RUN mkdir -p {CONFIGURATION} && {print} > {CONFIGURATION}/default.conf"))
        .line(format!("COPY . {ROOT}"))
        .expose();
    Ok(Detected {
        language: Language::Static,
        seen,
        dockerfile: script.text(),
        port: PORT,
        port_is_fixed: true,
        // Everything that is packed is public: what is for tools and for the platform stays at home.
        left_out: ["**/.*", "!.well-known", "temps.toml"].map(str::to_owned).into(),
        notes: Vec::new(),
    })
}

/// Pages that a tool has put into `directory` of the stage `build`.
pub(super) fn serve_built(out: &mut Script, directory: &str, hashes: Hashes) {
    // One page answers for all addresses, unless the tool has made one for those that are missing.
    out.line(format!("RUN {} > /site.conf", nginx::print(hashes, Fallback::Index, &["public", "static"])))
        .line(format!("RUN [ ! -f /app/{directory}/404.html ] || sed -i 's, @route;, =404;,' /site.conf"))
        .from(SERVER, None)
        .line(format!("COPY --from=build /site.conf {CONFIGURATION}/default.conf"))
        .line(format!("COPY --from=build /app/{directory} {ROOT}"))
        .expose();
}
