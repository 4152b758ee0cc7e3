//! Tests for static sites that need no Node.

use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};

#[test]
fn serves_static_site_without_build() {
    let excludes = detect_from_files(&[("index.html", "hello")]).excludes;
    assert!(
        ["**/.*", "!.well-known", "temps.toml"]
            .iter()
            .all(|pattern| excludes.iter().any(|own| own == pattern))
    );
    let body = dockerfile_body(&[("index.html", "hello")]);
    let lines: Vec<&str> = body.lines().collect();
    assert_eq!(lines[0], "FROM nginxinc/nginx-unprivileged:stable-alpine");
    assert!(
        lines[4].contains("absolute_redirect off;") && lines[4].ends_with("/conf.d/default.conf"),
        "{body}"
    );
    assert_eq!(lines[2], "RUN rm -f /usr/share/nginx/html/*.html");
    assert_eq!(lines[5..], ["COPY . /usr/share/nginx/html", "EXPOSE 8080"]);
    assert!(dockerfile_body(&[("public/index.html", "")]).contains("COPY public /usr"));
}

#[test]
fn generators_precede_the_languages_of_their_tools() {
    let content = ("content/_index.md", "");
    for (files, runtime) in [
        ([("hugo.toml", ""), ("go.mod", "module site")], "Hugo latest"),
        (
            [("config.toml", "baseURL = '/'"), ("netlify.toml", "  HUGO_VERSION = \"0.140.2\"")],
            "Hugo 0.140.2",
        ),
        ([("config.toml", "base_url = '/'"), (".tool-versions", "zola 0.19.2")], "Zola 0.19.2"),
        ([("book.toml", ""), ("README.md", "")], "mdBook latest"),
    ] {
        assert_eq!(decision(&[&files[..], &[content]].concat(), "runtime"), runtime);
    }
    let server = [("book.toml", ""), ("package.json", r#"{"scripts":{"start":"node s.js"}}"#)];
    assert_eq!(decision(&server, "start"), "node s.js");
    let error = detect_error(&[("hugo.toml", ""), content, (".gitmodules", "\tpath = themes/plain\n")]);
    assert_eq!(error.help, ["run  git submodule update --init"]);
}
