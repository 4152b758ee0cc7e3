use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};

type Files<'a> = &'a [(&'a str, &'a str)];

const MODULE: (&str, &str) = ("go.mod", "module example.com/shop/v2 // ours\ngo 1.22\ntoolchain go1.23.1\n");
const MAIN: (&str, &str) = ("main.go", "// A shop.\npackage main\n");
const VOLUME: (&str, &str) = ("temps.toml", "[volumes]\ndata = \"/data\"");

#[test]
fn image_has_what_the_program_needs() {
    let sqlite =
        ("go.mod", "module x\ngo 1.16\nrequire (\n\tgithub.com/mattn/go-sqlite3 v1.14.24 // indirect\n)");
    let cases: [(Files<'_>, &[&str]); 15] = [
        (
            &[VOLUME],
            &[
                "golang:1.23 AS",
                "go mod download",
                "CGO_ENABLED=0",
                "FROM scratch",
                "/src /src",
                "WORKDIR /src\nENV",
                "/out/empty /data",
                "ln -s /data data",
                "USER 65532:65532",
                "CMD [\"/app\"]",
            ],
        ),
        (
            &[sqlite, VOLUME],
            &["golang:1.19-bookworm", "CGO_ENABLED=1", "debian:bookworm-slim", "-g 65532 /data"],
        ),
        (&[("go.mod", "require github.com/marcboeker/go-duckdb/v2 v2.0.0")], &["CGO_ENABLED=1"]),
        (
            &[("go.mod", "require modernc.org/sqlite v1 // not github.com/mattn/go-sqlite3")],
            &["CGO_ENABLED=0"],
        ),
        (&[sqlite, (".go-version", "1.20.3")], &["golang:1.20-bookworm"]),
        (&[("temps.toml", "[processes.web]\ncommand = '/app -p $PORT'")], &["FROM debian:"]),
        (&[(".netrc", "")], &["-name '.npmrc'", "-name '.netrc'", "-name '.env.*'"]),
        (&[("a.go", "Load(\".env.production\")")], &["-name '*.go' \\)"]),
        (&[("c.go", "import \"C\"")], &["CGO_ENABLED=1"]),
        (&[("go.mod", "replace y => ./y")], &["GOTOOLCHAIN=auto\nCOPY . .\n"]),
        (&[("go.mod", "require github.com/gin-gonic/gin v1.9.0")], &["GIN_MODE=release"]),
        (&[("temps.toml", "[build]\npackages = [\"git\"]")], &["1.23-bookworm", "slim\nRUN ! grep"]),
        (
            &[("temps.toml", "[build]\ncommand = \"make\"\noutput = \"bin/x\"")],
            &["RUN make\n", "mv bin/x /out/app"],
        ),
        (
            &[("Procfile", "web: bin/shop -p $PORT")],
            &["ln -s /app bin/shop", "debian:", "exec bin/shop -p $PORT"],
        ),
        (
            &[
                ("web/a.go", "//go:embed all:dist"),
                ("web/.gitignore", "dist"),
                ("web/package.json", r#"{"scripts":{"build":"vite build"}}"#),
            ],
            &["(cd web && npm run build)\nRUN eval \"$TEMPS_PUBLIC_VARIABLES\"; CGO_ENABLED=0"],
        ),
    ];
    for (files, parts) in cases {
        let text = dockerfile_body(&[&[MODULE, MAIN], files].concat());
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
    }
}

#[test]
fn selects_main_package() {
    let main = |path| (path, "package main");
    let choice = ("temps.toml", "[build]\noutput = \"b\"");
    let cases: [(Files<'_>, &str); 9] = [
        (&[MODULE, main("cmd/x/main.go"), main("tools/cmd/gen/main.go")], "./cmd/x"),
        (&[MODULE, main("cmd/example/main.go")], "./cmd/example"),
        (&[MODULE, main("cmd/server/main.go"), main("cmd/shop/main.go")], "./cmd/server"),
        (&[MODULE, main("cmd/shop/main.go"), main("cmd/shopd/main.go")], "./cmd/shop"),
        (&[MODULE, main("cmd/x/main.go"), main("tools/gen/main.go")], "./cmd/x"),
        (
            &[MODULE, main("cmd/admin/main.go"), main("cmd/shop/main.go"), ("shop.go", "package shop")],
            "./cmd/shop",
        ),
        (&[MODULE, main("src/main.go"), ("gen.go", "//go:build ignore\npackage main")], "./src"),
        (
            &[
                ("go.work", "use (\n./x\n)"),
                ("x/go.mod", ""),
                main("x/main.go"),
                ("y/go.mod", ""),
                main("y/main.go"),
            ],
            "./x",
        ),
        (&[MODULE, main("cmd/a/main.go"), main("cmd/b/main.go"), choice], "./cmd/b"),
    ];
    for (files, package) in cases {
        assert!(detect_from_files(files).summary.ends_with(&format!(", package {package}")), "{files:?}");
    }
    let error = |files| detect_error(files).to_string();
    let (several, none) = ([MODULE, main("cmd/a/a.go"), main("cmd/b/b.go")], [MODULE, main("main_test.go")]);
    assert_eq!(error(&several), "this Go project has several programs: a, b");
    assert_eq!(error(&none), "cannot find the main package of this Go project");
}

#[test]
fn follows_the_address_and_paths_in_the_source() {
    for (code, port, warns) in [
        ("http.ListenAndServe(\":3000\", nil)", "3000", false),
        ("http.Server{\n\tAddr: \"0.0.0.0:4000\",", "4000", false),
        ("go http.ListenAndServe(\"localhost:6060\", nil)\ne.Start(address)", "", true),
        ("os.Getenv(\"ADDRESS\")\nr.Run(\"localhost:8080\")", "", true),
        ("os.Getenv(\"PORT\")\nhttp.ListenAndServe(\":6060\", nil)", "", false),
        ("go http.ListenAndServe(\":9090\", admin)\nserver.ListenAndServe()", "", false),
        ("go admin.Start(\":9090\")\ne.Start(\":\" + config.Port)", "", false),
        ("\"github.com/gin-gonic/gin\"\ngo admin.Run(\":9090\")\nr.Run()", "", false),
        ("r.Run(\":3000\")\n} else {\nr.Run(\"localhost:3000\")", "3000", false),
        ("redis.Options{Addr: \"localhost:6379\"}", "", false),
    ] {
        let files = [MODULE, MAIN, ("server.go", code)];
        assert_eq!(decision(&files, "port"), port, "{code}");
        assert_eq!(!detect_from_files(&files).notes.is_empty(), warns, "{code}");
    }
    let files =
        [MODULE, ("site/main.go", "package main\nParseGlob(\"views/*.html\")"), ("site/views/a.html", "")];
    assert_eq!(decision(&files, "working directory"), "site");
}

#[test]
fn builds_with_the_newest_patch_release() {
    for (directives, tag) in [
        ("go 1.24.0", "1.24"),
        ("go 1.24", "1.24"),
        ("go 1.24.0\ntoolchain go1.26.2", "1.26"),
        ("go 1.26.1\ntoolchain default", "1.26"),
        ("", "1.27"),
    ] {
        let body = dockerfile_body(&[("go.mod", &format!("module x\n{directives}\n")), MAIN]);
        let start = format!("FROM golang:{tag} AS build\nWORKDIR /src\nENV GOTOOLCHAIN=auto\n");
        assert!(body.starts_with(&start), "{directives}: {body}");
    }
    let own_choice = ("temps.toml", "[build]\nargs = { GOTOOLCHAIN = \"go1.23.1\" }");
    let body = dockerfile_body(&[MODULE, MAIN, own_choice]);
    assert!(body.contains("ARG GOTOOLCHAIN\n") && !body.contains("GOTOOLCHAIN=auto"), "{body}");
}
