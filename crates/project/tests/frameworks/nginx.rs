//! Tests the generated configuration against a real nginx.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;

use crate::{Files, create_project, find_run_command, generate_dockerfile, run_shell};

const IMMUTABLE_CACHE_CONTROL: &str = "public, max-age=31536000, immutable";
const VITE_PACKAGE: (&str, &str) =
    ("package.json", r#"{"scripts":{"build":"vite build"},"devDependencies":{"vite":"8"}}"#);

/// An nginx process serving a project's `dist` directory. The content of each served file is its URL path.
struct Site {
    root: TempDir,
    nginx: Child,
}

impl Site {
    fn serve(source: Files<'_>, output_paths: &[&str]) -> Self {
        let program = ["nginx", "/usr/sbin/nginx"]
            .into_iter()
            .find(|p| Command::new(p).arg("-v").output().is_ok())
            .expect("nginx is installed");
        let paths: Vec<String> = output_paths.iter().map(|path| format!("dist{path}")).collect();
        let built_files: Vec<_> =
            paths.iter().map(String::as_str).zip(output_paths.iter().copied()).collect();
        let (root, text) = (create_project(&[source, &built_files].concat()), generate_dockerfile(source));
        let root_path = root.path().display();
        let host_command_for = |part| {
            find_run_command(&text, part).replace(" /site.conf", " site.conf").replace("/site/", "dist/")
        };
        run_shell(
            root.path(),
            &host_command_for("server {")
                .replace("/etc/nginx/conf.d", ".")
                .replace("default.conf", "site.conf"),
        );
        if text.contains("sed -i") {
            run_shell(root.path(), &host_command_for("sed -i"));
        }
        let server_block = fs::read_to_string(root.path().join("site.conf")).unwrap();
        let server_block = server_block.replace("listen 8080", &format!("listen unix:{root_path}/socket"));
        let server_block = server_block.replace("/usr/share/nginx/html", &format!("{root_path}/dist"));
        let temp_path_directives =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path t;"));
        let main_config = "daemon off; master_process off; pid pid; events {}";
        let config = format!(
            "{main_config} http {{ access_log off; {} {server_block} }}",
            temp_path_directives.concat()
        );
        fs::write(root.path().join("nginx.conf"), config).unwrap();
        let nginx = Command::new(program)
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(root.path())
            .spawn()
            .unwrap();
        let mut site = Self { root, nginx };
        while UnixStream::connect(site.root.path().join("socket")).is_err() {
            assert!(site.nginx.try_wait().unwrap().is_none(), "{server_block}");
            std::thread::sleep(Duration::from_millis(20));
        }
        site
    }

    fn assert_response(&self, path: &str, header: &str, status: u16, cache_control: &str, body: &str) {
        let mut stream = UnixStream::connect(self.root.path().join("socket")).unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n{header}\r\n\r\n").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let cache_headers: Vec<_> =
            response.lines().filter_map(|line| line.strip_prefix("Cache-Control: ")).collect();
        assert_eq!(
            (response[9..12].parse(), cache_headers),
            (Ok(status), vec![cache_control]),
            "{path}: {response}"
        );
        assert!(response.contains(body), "{path}: {response}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.nginx.kill();
        let _ = self.nginx.wait();
    }
}

#[test]
#[ignore = "needs nginx"]
fn spa_caches_hashed_files_and_serves_client_routes() {
    let hashed_paths =
        ["/assets/index-BxY1_a-c.js", "/assets/a-abcdefgh.svg", "/static/js/main.1a2b3c4d.chunk.js"];
    let unhashed_paths =
        ["/index.html", "/assets/logo-original.png", "/favicon.ico", "/_nuxt/builds/latest.json"];
    let public_files = [
        "public/assets/logo-original.png",
        "public/.secret",
        "public/a; } \"b",
        "static/assets/logo-original.png",
    ];
    let source = [&public_files.map(|path| (path, ""))[..], &[VITE_PACKAGE]].concat();
    let site = Site::serve(&source, &[&hashed_paths[..], &unhashed_paths, &["/.secret"]].concat());
    hashed_paths.iter().for_each(|path| site.assert_response(path, "", 200, IMMUTABLE_CACHE_CONTROL, path));
    unhashed_paths.iter().for_each(|path| site.assert_response(path, "", 200, "no-cache", path));
    for path in ["/", "/about", "/users/jane.doe", "/v/1.2.3", "/assets/42", "/u/jane@example.com"] {
        site.assert_response(path, "Accept: */*", 200, "no-cache", "/index.html");
    }
    for path in [
        "/assets/old-12345678.js",
        "/a.css",
        "/a.woff2",
        "/a.SVG",
        "/a.pdf",
        "/a.json",
        "/_astro/a.js",
        "/.secret",
    ] {
        site.assert_response(path, "Accept: */*", 404, "no-store", "Not Found");
    }
    site.assert_response("/avatar/7", "Sec-Fetch-Dest: image", 404, "no-store", "Not Found");
    site.assert_response("/edit/config.json", "Accept: text/html,*/*", 200, "no-cache", "/index.html");
}

#[test]
#[ignore = "needs nginx"]
fn names_that_only_resemble_a_hash_are_not_immutable() {
    let hashed_paths = ["/assets/index-BxY1_a-c.js", "/_astro/a.B1.css", "/_app/immutable/chunks/Dx1.js"];
    let unhashed_paths = [
        "/assets/user-settings.js",
        "/assets/Inter-SemiBold.woff2",
        "/assets/img/icon-x-circle.svg",
        "/assets/js/app-i18n-all.js",
        "/assets/og-1200x630.png",
        "/report-20240101.pdf",
        "/_astro/a.html",
        "/404.html",
    ];
    let custom_vite_files = [VITE_PACKAGE, ("vite.config.js", "entryFileNames: 'assets/[name].js'")];
    for source in [&[("index.html", "")][..], &custom_vite_files] {
        let site = Site::serve(source, &[&hashed_paths[..], &unhashed_paths, &["/index.html"]].concat());
        hashed_paths
            .iter()
            .for_each(|path| site.assert_response(path, "", 200, IMMUTABLE_CACHE_CONTROL, path));
        unhashed_paths.iter().for_each(|path| site.assert_response(path, "", 200, "no-cache", path));
        for path in ["/about", "/a.png", "/_astro/gone.js"] {
            site.assert_response(path, "", 404, "no-store", "/404.html");
        }
    }
}

#[test]
#[ignore = "needs nginx"]
fn site_with_a_base_path_is_served_there_too() {
    let source = [VITE_PACKAGE, ("vite.config.js", "export default { base: '/shop/' }")];
    let site = Site::serve(&source, &["/index.html", "/assets/index-BxY1_a-c.js", "/shop/own.txt"]);
    for path in ["/", "/shop/", "/shop/cart"] {
        site.assert_response(path, "", 200, "no-cache", "/index.html");
    }
    site.assert_response("/shop/assets/index-BxY1_a-c.js", "", 200, IMMUTABLE_CACHE_CONTROL, "index-BxY1");
    site.assert_response("/shop/own.txt", "", 200, "no-cache", "/shop/own.txt");
}
