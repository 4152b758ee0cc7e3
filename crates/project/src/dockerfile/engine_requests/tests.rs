//! Tests for the requests that a preview may not make.

use super::EngineRequest::{Download, Frontend, IndirectImage, LocalImage, UnclearInstruction};
use super::{check, check_trigger};

const URL: &str = "http://example.com/a";

#[test]
fn finds_downloads_however_they_are_written() {
    for (text, source) in [
        ("ADD http://example.com/a /a", URL),
        ("add\t--chown=1:1 --link b http://example.com/a /a/", URL),
        (r#"ADD ["b","http://example.com/a","/a/"]"#, URL),
        (r#"ADD ["http\u003a//example.com/a", "/a"]"#, r"http\u003a//example.com/a"),
        ("ADD git@example.com:shop.git#main /a", "git@example.com:shop.git#main"),
        ("ADD --keep-git-dir=true ssh://example.com/shop.git /a", "ssh://example.com/shop.git"),
        ("ARG URL\nADD $URL /a", "$URL"),
        ("ADD ${SCHEME:-http}://example.com/a /a", "${SCHEME:-http}://example.com/a"),
        ("ONBUILD ADD http://example.com/a /a", URL),
        ("AD\\\n# A comment\n\nD ht\\ \r\ntp://example.com/a /a", URL),
        ("\u{feff}# escape=`\nRUN echo \\\nADD `\n  http://example.com/a /a", URL),
        ("# A comment\n# escape=`\nRUN echo `\nADD http://example.com/a /a", URL),
        ("# syntax=docker/dockerfile:1\n# escape=`\nRUN echo `\nADD http://example.com/a /a", URL),
        ("RUN <<EOF\necho \\\nEOF\nADD http://example.com/a /a", URL),
        ("RUN echo \\\\\nADD http://example.com/a /a", URL),
        ("RUN echo \\\u{a0}\nADD http://example.com/a /a", URL),
        ("RUN echo \\\n\u{feff}# A comment\nADD http://example.com/a /a", URL),
        ("ADD --chown=1\u{a0}http://example.com/a /a", URL),
        ("RUN echo ' <<EOF '\nADD http://example.com/a /a\nRUN <<EOF\nEOF", URL),
        ("ADD <<EOF http://example.com/a /a/\ntext\nEOF", URL),
    ] {
        assert_eq!(check(text, &[].into()), Err(Download(source.to_owned())), "{text}");
    }
}

#[test]
fn refuses_what_engines_may_read_differently() {
    for text in [
        "RUN <<#x\necho \\\n#x\nADD URL /a",
        "RUN <<'#x'\necho \\\n#x\nADD URL /a",
        "RUN <<\"a b\"\nFROM scratch AS b\na b\nFROM b",
        "RUN <<E\"O\"F\nRUN <<B\nEOF\nADD URL /a\nB",
        "ONBUİLD RUN <<#x\necho \\\n#x\nADD URL /a",
        "RUN (${A:-}<<#x\necho \\\n#x\nADD URL /a",
        "RUN \"${A:-\"'\"}\" <<#x '\necho \\\n#x\nADD URL /a",
        // An engine that sees no here-document at first would accept these.
        "RUN cat<<EOF\nADD URL /a\nRUN <<EOF\nEOF",
        "RUN cat<<EOF\nADD URL /a\nRUN echo \\\nEOF",
        "RUN cat<<CMD\nADD URL /a\nCMD",
        "RUN cat<<CMD\nFROM b\nCMD",
        "RUN echo \\\r\r\nADD URL /a",
        "ONBUILD \u{a0}ADD URL /a",
    ] {
        let result = check(&text.replace("URL", URL), &[].into());
        assert!(matches!(result, Err(UnclearInstruction(_))), "{text}: {result:?}");
    }
}

#[test]
fn finds_other_frontends() {
    for text in [
        "# syntax=example.com/own\nFROM a",
        "\u{feff}#!/bin/build\n# check=skip=all\n #  SYNTAX = example.com/own \nFROM a",
        "// syntax=example.com/own",
    ] {
        assert_eq!(check(text, &[].into()), Err(Frontend("example.com/own".to_owned())), "{text}");
    }
    assert!(matches!(check(r#"{"syntax": "example.com/own"}"#, &[].into()), Err(Frontend(_))));
    let arguments = [("BUILDKIT_SYNTAX".to_owned(), "docker/dockerfile-own".to_owned())].into();
    assert_eq!(check("FROM a", &arguments), Err(Frontend("docker/dockerfile-own".to_owned())));
}

#[test]
fn finds_images_on_the_machine() {
    for (text, image) in [
        ("FROM --platform=linux/amd64 localhost:5000/a AS b", "localhost:5000/a"),
        ("COPY --from=127.0.0.1/a:1 / /", "127.0.0.1/a:1"),
        ("RUN --mount=type=bind,from=[::1]:5000/a,target=/a true", "[::1]:5000/a"),
    ] {
        assert_eq!(check(text, &[].into()), Err(LocalImage(image.to_owned())), "{text}");
    }
}

#[test]
fn accepts_local_files_and_downloads_by_steps() {
    let text = "# syntax=docker/dockerfile:1.7-labs\nFROM registry.example.com:5000/a\n\
                ADD --chown=app:app . $HOME\nADD target/${NAME}.jar ${HOME}/app.jar\nADD [\"a b\", \"/c\"]\n\
                # ADD http://example.com/a /a\nCOPY $FILE /a\nRUN curl -O http://example.com/a\n\
                RUN apk \\\n  add --repository http://example.com/edge $PACKAGES curl\n\
                COPY <<EOF /a\n# syntax=own\nEOF\n";
    assert_eq!(check(text, &[].into()), Ok(()));
}

#[test]
fn trigger_may_neither_download_nor_name_another_image() {
    assert_eq!(check_trigger("ADD http://example.com/a /a"), Err(Download(URL.to_owned())));
    for trigger in ["COPY --from=other /a /a", "RUN --mount=from=other,target=/a true"] {
        assert_eq!(check_trigger(trigger), Err(IndirectImage(trigger.to_owned())));
    }
    for trigger in ["COPY . /app", "RUN --mount=type=cache,target=/a npm ci --from=lock"] {
        assert_eq!(check_trigger(trigger), Ok(()));
    }
}
