//! Parses the templates of derived variables, and extracts parts of URLs for them.

use percent_encoding::percent_decode_str;

use super::addresses::Address;
use crate::names::is_variable_name;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Piece<'a> {
    Text(&'a str),
    Address(Address),
    Variable(&'a str, Option<UrlPart>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UrlPart {
    Host,
    Port,
    User,
    Password,
    Name,
    WithoutScheme,
}

const URL_PARTS: [(&str, UrlPart); 6] = [
    ("host", UrlPart::Host),
    ("port", UrlPart::Port),
    ("user", UrlPart::User),
    ("password", UrlPart::Password),
    ("name", UrlPart::Name),
    ("without_scheme", UrlPart::WithoutScheme),
];

pub(super) fn parse(mut template: &str) -> Result<Vec<Piece<'_>>, String> {
    if template.contains('\0') {
        return Err("a variable cannot contain a NUL character".to_owned());
    }
    let mut pieces = Vec::new();
    while let Some((text, rest)) = template.split_once('$') {
        let (piece, rest) = match rest.strip_prefix('$') {
            Some(rest) => (Piece::Text("$"), rest),
            None => {
                let (reference, rest) = rest
                    .strip_prefix('{')
                    .and_then(|rest| rest.split_once('}'))
                    .ok_or("write a reference as `${NAME}`, and a dollar sign as `$$`")?;
                (parse_reference(reference)?, rest)
            }
        };
        pieces.extend([Piece::Text(text), piece]);
        template = rest;
    }
    pieces.push(Piece::Text(template));
    Ok(pieces)
}

fn parse_reference(reference: &str) -> Result<Piece<'_>, String> {
    let (name, part) = reference.split_once('.').map_or((reference, None), |(name, part)| (name, Some(part)));
    if !is_variable_name(name) {
        return Err(format!("{name:?} is not the name of a variable; use letters, digits and `_`"));
    }
    match (Address::from_name(name), part) {
        (Some(address), None) => Ok(Piece::Address(address)),
        (Some(_), Some(_)) => Err(format!("{name} has no parts; the host name alone is `${{TEMPS_HOST}}`")),
        (None, None) => Ok(Piece::Variable(name, None)),
        (None, Some(part)) => match URL_PARTS.iter().find(|(known, _)| *known == part) {
            Some((_, part)) => Ok(Piece::Variable(name, Some(*part))),
            None => Err(format!(
                "a URL has no part {part:?}; use one of {}",
                URL_PARTS.map(|(name, _)| name).join(", ")
            )),
        },
    }
}

impl UrlPart {
    /// Returns this part of `url`, or `None` if `url` is not a valid URL. A missing part is empty.
    ///
    /// This uses no URL library, because the result decides whether a log entry is accepted. That decision
    /// must not change when a library is updated.
    pub(super) fn of(self, url: &str) -> Option<String> {
        if url.is_empty() {
            return Some(String::new());
        }
        let (scheme, rest) = url.trim().split_once("://")?;
        let location = rest.split(['?', '#']).next()?;
        let (authority, path) = location.split_once('/').unwrap_or((location, ""));
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (host, port) = split_port(address);
        let encoded = match self {
            Self::WithoutScheme => return Some(rest.to_owned()),
            Self::Host => host.trim_matches(['[', ']']),
            Self::Port if port.is_empty() => default_port(scheme),
            Self::Port => port,
            Self::User => user,
            Self::Password => password,
            Self::Name => path,
        };
        // Reject an invalid port, because it means that the URL was split wrongly: the password has an
        // unencoded `/`, or the URL lists several hosts.
        let is_valid = port.is_empty() || port.parse::<u16>().is_ok();
        Some(percent_decode_str(encoded).decode_utf8().ok().filter(|_| is_valid)?.into_owned())
    }
}

/// Splits `host:port`. An IPv6 address keeps its brackets.
pub(super) fn split_port(address: &str) -> (&str, &str) {
    let start = address.find(']').unwrap_or(0);
    let colon = address.match_indices(':').map(|(at, _)| at).find(|at| *at >= start);
    colon.and_then(|at| address.get(..at).zip(address.get(at + 1..))).unwrap_or((address, ""))
}

fn default_port(scheme: &str) -> &'static str {
    match scheme.split('+').next().unwrap_or(scheme) {
        "postgres" | "postgresql" | "postgis" => "5432",
        "mysql" | "mysql2" | "mariadb" => "3306",
        "redis" | "rediss" | "valkey" => "6379",
        "http" => "80",
        "https" => "443",
        _ => "",
    }
}
