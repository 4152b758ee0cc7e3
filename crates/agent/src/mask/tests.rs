use bytes::Bytes;

use super::{MAX_PATTERN_BYTES, MAX_PENDING_BYTES, PendingOutput, SecretMask, url_passwords};

fn mask_of(secrets: &[&str]) -> SecretMask {
    SecretMask::new(secrets.iter().map(|secret| Vec::from(*secret)))
}

/// Checks the result for the whole text, and for the text in chunks of several sizes.
#[track_caller]
fn check(mask: &SecretMask, text: &str, expected: &str) {
    assert_eq!(mask.apply(text), expected);
    for size in [1, 2, 5, 1_000] {
        let mut pending = PendingOutput::default();
        let mut output: Vec<_> =
            text.as_bytes().chunks(size).flat_map(|chunk| mask.feed(&mut pending, chunk)).collect();
        output.extend(mask.finish(&mut pending, Bytes::new()));
        assert_eq!(String::from_utf8_lossy(&output), expected, "in chunks of {size}");
    }
}

#[test]
fn masks_secrets_however_the_output_is_split() {
    let long: String = (1_000..1_200).map(|number| number.to_string()).collect();
    let mask = mask_of(&["hunter2", "r2d2c3po", "{\r\n  first line\r\n  second line\r\n}", &long]);
    check(&mask, "+ test -n hunter2\nhunter 1\n", "+ test -n ***\nhunter 1\n");
    check(&mask, "hunter2d2c3po", "***");
    check(&mask, "> first line\n> second line", "> ***\n> ***");
    check(&mask, r#"{"key":"{\r\n  first line\r\n  second line"}"#, r#"{"key":"{\r\n  ***\r\n  ***"}"#);
    for distance in [3, MAX_PATTERN_BYTES + 3, 700] {
        let filler = "x".repeat(MAX_PENDING_BYTES - distance);
        check(&mask, &format!("{filler}hunter2 {long}."), &format!("{filler}*** ***."));
    }
}

#[test]
fn short_values_stay_readable() {
    let mask = mask_of(&["", "1", "true", "false", "8080", "12345"]);
    assert!(mask.is_empty());
    check(&mask_of(&["123456"]), "12345 123456", "12345 ***");
}

#[test]
fn masks_the_credentials_of_a_url_on_their_own() {
    for (secret, text, expected) in [
        ("postgres://app:s3cr%2Ft!@db/shop", "at postgres://app:s3cr%2Ft!@db/shop.", "at ***."),
        ("postgres://app:s3cr%2Ft!@db/shop", "pg+async://app:s3cr%2Ft%21@db", "pg+async://app:***@db"),
        ("postgres://app:s3cr%2Ft!@db/shop", "user=app password=s3cr/t! db", "user=app password=*** db"),
        ("postgres://app:un/escaped@db/shop", "un/escaped", "***"),
        ("redis://:with@sign@cache:6379/0", "AUTH with@sign", "AUTH ***"),
        ("mongodb://app:hunter2@a:1,b:2/shop", "hunter2", "***"),
        ("amqp://app:hunter1@a,amqp://app:hunter2@b", "hunter1 hunter2", "*** ***"),
        ("mysql://root:pw@db/shop", "pw in mysql2://root:pw@db", "pw in mysql2://root:***@db"),
        ("db:\n  url: \"pg://app:hunter2@db\"\n", "hunter2", "***"),
        ("https://0123456789abcdef@errors.example.com/7", "key 0123456789abcdef", "key ***"),
        ("https://example.com/services/T01/B02/0123456789", "POST /services/T01/B02/0123456789", "POST /***"),
        ("jdbc:pg://db/shop?sslmode=require&Password=hunter2", "require hunter2", "require ***"),
    ] {
        check(&mask_of(&[secret]), text, expected);
    }
}

#[test]
fn masks_what_url_and_json_libraries_make_of_a_secret() {
    let mask = mask_of(&["a/b \"c\"&ü!~\\"]);
    for form in [
        "a%2Fb%20%22c%22%26%C3%BC%21~%5C",
        "a/b%20%22c%22%26%C3%BC%21~%5C",
        "a%2Fb%20%22c%22%26%C3%BC!~%5C",
        "a%2Fb+%22c%22%26%C3%BC%21%7E%5C",
        r#"a/b \"c\"&ü!~\\"#,
        r#"a\/b \"c\"&\u00fc!~\\"#,
        r#"a/b \"c\"&\u00fc!~\\"#,
        r#"a/b \"c\"\u0026ü!~\\"#,
    ] {
        check(&mask, &format!("<{form}>"), "<***>");
    }
}

#[test]
fn a_partly_right_guess_is_not_confirmed() {
    let secret = "sk_live_0123456789abcdefghijklmn";
    for len in 1..secret.len() {
        let (guess, _) = secret.split_at(len);
        check(&mask_of(&[secret]), guess, guess);
    }
}

#[test]
fn fragments_cover_a_truncated_secret() {
    let mask = SecretMask::with_fragments([Vec::from("0123456789abcdefghijklmn")]);
    check(&mask, "0123456789abcdefghi… …56789abcdefghijklmn", "***… …***");
}

#[test]
fn masks_the_rest_of_a_secret_after_a_gap() {
    let mask = mask_of(&["0123456789abcdef", "postgres://app:hunter2@db:5432/shop"]);
    for (text, expected) in [
        ("3456789abcdef and more", "*** and more"),
        ("too far from the start: abcdef", "too far from the start: abcdef"),
        ("using db:5432/shop", "using db:5432/shop"),
    ] {
        assert_eq!(mask.finish(&mut PendingOutput::after_gap(), Bytes::from(text)), expected);
    }
}

#[test]
fn masks_the_password_of_a_connection_string() {
    for text in [
        "jdbc:postgresql://localhost/db?user=a&password=hunter22",
        "jdbc:sqlserver://localhost;user=a;password=hunter22;encrypt=true",
        "Server=x;User Id=sa;Password=hunter22;",
    ] {
        check(&SecretMask::new(url_passwords(text)), text, &text.replace("hunter22", "***"));
        check(&mask_of(&[text]), "login with hunter22 failed", "login with *** failed");
    }
}
