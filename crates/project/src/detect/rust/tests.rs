use crate::detect::tests::{decision, detect_error, detect_from_files, dockerfile_body};

type Files<'a> = &'a [(&'a str, &'a str)];

const PACKAGE: (&str, &str) = ("Cargo.toml", "[package]\nname = \"a\"");
const MAIN: (&str, &str) = ("src/main.rs", "");

#[test]
fn image_has_what_the_program_needs() {
    let worker = ("temps.toml", "[processes.web]\n[processes.jobs]\ncommand = \"target/release/jobs\"");
    let cases: [(&str, Files<'_>, &[&str]); 12] = [
        (
            "",
            &[
                ("Cargo.lock", "name = \"openssl-sys\""),
                ("rust-toolchain.toml", "[toolchain]\nchannel = \"1.88.0\""),
            ],
            &[
                "rust:1.88.0-bookworm",
                "--release --locked -p a --bin a",
                "libssl3",
                "/src /src",
                "USER 10001:10001",
                "CMD [\"app\"]",
            ],
        ),
        ("", &[("temps.toml", "[volumes]\ndata = \"/data\"")], &["install -d -o 10001 -g 10001 /data"]),
        ("", &[("rust-toolchain", "1.60.0")], &["FROM rust:1-bookworm"]),
        ("", &[("rust-toolchain", "nightly-2026-01-01")], &["FROM rust:1-bookworm"]),
        ("diesel = { features = [\"postgres\"] }", &[], &["libpq5"]),
        ("openssl = \"0.10\"", &[], &["libssl3"]),
        ("shuttle-runtime = \"1\"", &[("src/bin/hosted.rs", "#[shuttle_runtime::main]")], &["--bin a "]),
        ("rocket = \"0.5\"", &[], &["ROCKET_ADDRESS=0.0.0.0", "ROCKET_PORT="]),
        (
            "loco-rs = \"1\"",
            &[("config/production.yaml", "")],
            &["LOCO_ENV=production", "app start --binding"],
        ),
        ("sqlx = \"0.8\"", &[("src/db.rs", "sqlx::query!(\"x\")")], &["SQLX_OFFLINE=true"]),
        (
            "",
            &[("src/bin/jobs.rs", ""), worker],
            &["--bin jobs", "ln -s /usr/local/bin/jobs target/release/jobs"],
        ),
        ("", &[("src/web.rs", "SocketAddr::from(([0, 0, 0, 0], 3000));")], &["EXPOSE 3000"]),
    ];
    for (dependencies, files, parts) in cases {
        let manifest = format!("{}\n[dependencies]\n{dependencies}", PACKAGE.1);
        let text = dockerfile_body(&[&[("Cargo.toml", manifest.as_str()), MAIN], files].concat());
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
    }
    let error =
        crate::detect::tests::detect_error(&[PACKAGE, ("src/main.rs", ".bind((\"127.0.0.1\", 8080))?")]);
    assert!(error.message.contains("listens on localhost:8080"), "{error:?}");
}

#[test]
fn selects_binary() {
    let cases: [(Files<'_>, &str); 4] = [
        (&[PACKAGE, MAIN, ("src/bin/server.rs", "")], "a"),
        (
            &[
                ("Cargo.toml", "[package]\nname = \"a\"\ndefault-run = \"b\""),
                MAIN,
                ("src/bin/b/main.rs", ""),
            ],
            "b",
        ),
        (
            &[("Cargo.toml", "[package]\nname = \"a\"\n[[bin]]\nname = \"s\"\npath = \"src/main.rs\""), MAIN],
            "s",
        ),
        (
            &[
                ("Cargo.toml", "[workspace]\nmembers = [\"crates/*\"]"),
                ("crates/x/Cargo.toml", "[package]\nname = \"x\""),
                ("crates/x/src/main.rs", ""),
                ("other/Cargo.toml", "[package]\nname = \"other\""),
                ("other/src/main.rs", ""),
            ],
            "x",
        ),
    ];
    for (files, program) in cases {
        assert_eq!(decision(files, "program"), program);
    }
    let several = detect_error(&[PACKAGE, ("src/bin/b.rs", ""), ("src/bin/c.rs", "")]);
    assert_eq!(several.to_string(), "this Rust project has several programs: b, c");
    assert_eq!(
        detect_error(&[PACKAGE, ("src/lib.rs", "")]).to_string(),
        "this Rust project has no binary target"
    );
}

#[test]
fn refuses_a_program_for_shuttle() {
    let manifest = format!("{}\n[dependencies]\nshuttle-runtime = \"1\"", PACKAGE.1);
    let error = detect_error(&[("Cargo.toml", &manifest), ("src/main.rs", "#[shuttle_runtime::main]")]);
    assert!(error.to_string().contains("Shuttle"), "{error:?}");
}

#[test]
fn leaves_out_the_output_of_every_package() {
    let excludes = detect_from_files(&[PACKAGE, MAIN, ("fuzz/Cargo.toml", "")]).excludes;
    assert!(excludes.ends_with(&["fuzz/target".to_owned(), "target".to_owned()]), "{excludes:?}");
}

#[test]
fn many_programs_and_commands_take_little_time() {
    let programs: String = (0..20_000).map(|index| format!("{{name='p{index}'}},")).collect();
    let manifest = format!("bin = [{programs}]\n{}", PACKAGE.1);
    let procfile = format!("web: {};{}", "x".repeat(1 << 20), "x;".repeat(500_000));
    let error = detect_error(&[("Cargo.toml", &manifest), ("Procfile", &procfile)]);
    assert!(error.to_string().len() < 10_000);
}

#[test]
fn sources_are_newer_than_the_cached_output() {
    let text = detect_from_files(&[PACKAGE, MAIN]).dockerfile;
    let step = format!("target=/src/target,sharing=locked {} && cargo build", super::TOUCH_SOURCES);
    assert!(text.contains(&step), "{text}");
}
