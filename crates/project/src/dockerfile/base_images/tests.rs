//! Tests for finding and replacing the images of a build.

use temps_core::model::BuildOptions;

use super::EngineRequest::{self, LocalImage, Platform, UnclearImage};

fn replace(text: &str, target: Option<&str>) -> Result<String, EngineRequest> {
    let args = [("GIVEN".to_owned(), "given".to_owned())].into();
    let options = BuildOptions { args, target: target.map(str::to_owned), ..BuildOptions::default() };
    super::replace(text, &options, "amd64", |image| format!("<{image}>"))
}

#[test]
fn replaces_images_wherever_they_are_named() {
    for (text, expected) in [
        ("from \\\n# A comment\n  a as b\r\nCMD c\r\n", "from <a> AS b\n\n\nCMD c\r\n"),
        ("FROM --platform=$BUILDPLATFORM a\n", "FROM <a>\n"),
        ("FROM a AS a\nFROM A\nCOPY --from=0 / /\n", "FROM <a> AS a\nFROM A\nCOPY --from=0 / /\n"),
        ("FROM scratch\nCOPY --link --fr\"om\"=a:1 / /\n", "FROM scratch\nCOPY --link --from=<a:1> / /\n"),
        (
            "FROM a\nRUN --mount=target=\"/a b\" --mount=ro,From=b,target=/b c --from=d\n",
            "FROM <a>\nRUN --mount=target=\"/a b\" --mount=ro,From=<b>,target=/b c --from=d\n",
        ),
        ("FROM a\nONBUILD COPY --from=b / /\n", "FROM <a>\nONBUILD COPY --from=<b> / /\n"),
        ("FROM --platform=${TARGETPLATFORM:-linux/amd64} a\n", "FROM <a>\n"),
        ("FROM --platform=$BUILDOS/$BUILDARCH a\n", "FROM <a>\n"),
    ] {
        assert_eq!(replace(text, None).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn expands_the_arguments_before_the_first_stage() {
    let arguments = "ARG GIVEN=default EMPTY= UNSET\nARG HOST=\"example.com\"\nARG NESTED=$HOST/a\n";
    for (name, expected) in [
        ("$GIVEN:${TARGETARCH}", "given:amd64"),
        ("\"${EMPTY}${UNSET}$NESTED\"", "example.com/a"),
        ("${HOST:+${HOST}/}${EMPTY:+b}${EMPTY:-a}${EMPTY-b}:${UNSET-1}", "example.com/a:1"),
    ] {
        let result = replace(&format!("{arguments}FROM {name}"), None);
        assert_eq!(result, Ok(format!("{arguments}FROM <{expected}>\n")));
    }
    assert_eq!(replace("FROM a$GIVEN", None).as_deref(), Ok("FROM <a>\n"), "the argument is not declared");
}

#[test]
fn unused_stages_get_no_image() {
    let text = "FROM --platform=linux/arm64 a AS for-arm64\nFROM b AS for-amd64\nFROM c AS files\n\
                FROM for-$TARGETARCH AS web\nCOPY --from=files / /\nFROM d\nCOPY --from=e / /\n";
    let expected = "FROM scratch AS for-arm64\nFROM <b> AS for-amd64\nFROM <c> AS files\n\
                    FROM for-amd64 AS web\nCOPY --from=files / /\nFROM scratch\nCOPY --from=scratch / /\n";
    assert_eq!(replace(text, Some("web")).as_deref(), Ok(expected));
}

#[test]
fn refuses_images_that_cannot_be_checked() {
    for (text, expected) in [
        ("ARG A=localhost/a\nFROM $A", LocalImage("localhost/a".to_owned())),
        ("FROM --platform=linux/arm64 a", Platform("linux/arm64".to_owned())),
        ("ARG A=a.b\nFROM ${A%.*}", UnclearImage("FROM ${A%.*}".to_owned())),
        ("FROM a\nRUN b \\\\\nFROM c", UnclearImage("FROM c".to_owned())),
    ] {
        assert_eq!(replace(text, None), Err(expected), "{text}");
    }
    for text in [
        "FROM \u{a0} b",
        "FROM a\nCOPY --chown=à--from=b / /",
        "# escape=`\nFROM a\nCOPY --fr`om=b / /",
        "FROM a\nRUN --mount=\"from=b,target=/b",
        "FROM a\nCOPY --from=a / /\\\u{a0}\nFROM scratch AS b\nFROM b",
    ] {
        assert!(matches!(replace(text, None), Err(UnclearImage(_))), "{text}");
    }
}

#[test]
fn ordinary_here_documents_stay_as_they_are() {
    for steps in [
        "RUN python3 <<EOF\nfrom b import c\nEOF",
        "RUN python3 <<CMD\nfrom b import c\nCMD",
        "COPY <<'SQL' /a.sql\nSELECT *\nFROM users AS u\n;\nALTER TABLE a\n  ADD b text DEFAULT 'c'::text NOT NULL;\nSQL",
        "RUN <<-\"EOF\" bash\n\tpsql <<SQL\n\tSELECT 'it''s'\n\tFROM users\nSQL\n\tEOF",
        "COPY <<A <<B /c/\nFROM b\nA\nADD http://example.com/a /a\nB",
        "RUN cat > /a << EOF\r\nFROM users\r\nEOF\r",
        "COPY <<EOF /motd\n/\\\nEOF",
        "RUN cat <<<\"${A:-\"b\"}\"",
        "RUN echo $((1<<20)) \"a << $b\" 'cout << \"a\";' && cat <<<\"$A\"",
        "RUN [\"sh\", \"-c\", \"echo $((1 << $A))\"]",
    ] {
        let text = format!("FROM a\n{steps}\nCOPY --from=z / /\n");
        assert_eq!(crate::dockerfile::engine_requests::check(&text, &[].into()), Ok(()), "{steps}");
        assert_eq!(replace(&text, None), Ok(format!("FROM <a>\n{steps}\nCOPY --from=<z> / /\n")));
    }
}
