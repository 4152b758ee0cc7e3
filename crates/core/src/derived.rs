//! Derived variables, which `[derived_env]` in `temps.toml` defines with templates.
//!
//! The cluster state stores only the templates. The values are computed separately for each instance, from
//! that instance's other variables. A derived value therefore picks up a rotated password, or the separate
//! database login of a release command.

mod addresses;
mod template;

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

pub(crate) use self::addresses::{OriginRules, Site};
use self::template::Piece;
use crate::model::{Redacted, Spec, Variables};
use crate::names::is_variable_name;

pub(crate) const MAX_COUNT: usize = 200;
/// Maximum total size of a release's derived variable names and templates.
const MAX_TEMPLATE_BYTES: usize = 16_000;
/// Maximum total size of the computed values when a release is created. An existing release may reach twice
/// this size, because adding a domain makes the values that list host names longer.
const MAX_VALUE_BYTES: usize = 32_000;

/// A release's variables and its secret files.
pub(crate) type Inputs<'a> = [&'a Variables; 2];

/// Checks the name and the template of one derived variable. `all` maps the name of each derived variable of
/// the release to its template.
///
/// # Errors
/// Returns a message that says how to correct the template.
pub fn check_template(name: &str, template: &str, all: &BTreeMap<String, String>) -> Result<(), String> {
    if !is_variable_name(name) {
        return Err(format!(
            "{name:?} cannot be the name of a derived variable; use letters, digits and `_`"
        ));
    }
    template::parse(template)
        .map_err(|reason| format!("the derived variable {name} is malformed: {reason}"))?;
    match referenced_names(template).find(|other| all.contains_key(*other)) {
        Some(other) => Err(format!(
            "{name} refers to {other}, which is a derived variable itself; refer only to variables, secrets and addresses"
        )),
        None => Ok(()),
    }
}

/// Returns the names of the variables and secrets that a template refers to. Omits placeholders for the
/// environment's public addresses.
pub fn referenced_names(template: &str) -> impl Iterator<Item = &str> {
    pieces(template).filter_map(|piece| if let Piece::Variable(name, _) = piece { Some(name) } else { None })
}

/// Returns advice for a name that users may expect in templates but that is not available there, such as `PORT`.
#[must_use]
pub fn advice_for_unavailable(name: &str) -> Option<String> {
    let advice = if name == "PORT" {
        "only a running instance knows its port, so set the variable in the start command instead, as in `HTTP_PORT=$PORT ./server`"
    } else if name.starts_with("TEMPS_") {
        "a template can use TEMPS_URL, TEMPS_HOST, TEMPS_HOSTS and TEMPS_ORIGINS"
    } else {
        return None;
    };
    Some(format!("${{{name}}} has no value in [derived_env]; {advice}"))
}

/// Returns the derived variables that are passed to builds as arguments. These are the variables whose
/// templates refer only to the environment's public addresses.
pub fn build_argument_names(spec: &Spec) -> impl Iterator<Item = &String> {
    let is_public = |template: &str| has_address(template) && referenced_names(template).next().is_none();
    spec.derived_variables.iter().filter(move |(_, template)| is_public(template)).map(|(name, _)| name)
}

/// Whether a change of domains can change a derived variable.
#[must_use]
pub fn uses_addresses(spec: &Spec) -> bool {
    spec.derived_variables.values().any(|template| has_address(template))
}

/// Returns a digest of the public addresses that the templates refer to, or `None` if they refer to no
/// address.
pub(crate) fn address_digest(site: Site<'_>) -> Option<String> {
    let all = site.spec.derived_variables.values().flat_map(|template| pieces(template));
    let used: BTreeSet<_> = all
        .filter_map(|piece| if let Piece::Address(address) = piece { Some(address) } else { None })
        .collect();
    let values: Vec<_> = used.into_iter().map(|address| address.of(site)).collect();
    (!values.is_empty()).then(|| hex::encode(Sha256::digest(values.join("\n"))))
}

pub(crate) fn check_templates(all: &BTreeMap<String, String>) -> Result<(), String> {
    if all.iter().map(|(name, template)| name.len() + template.len()).sum::<usize>() > MAX_TEMPLATE_BYTES {
        return Err(format!(
            "[derived_env] has more than {MAX_TEMPLATE_BYTES} bytes; move long texts to [env]"
        ));
    }
    all.iter().try_for_each(|(name, template)| check_template(name, template, all))
}

pub(crate) fn missing_names<'a>(spec: &'a Spec, inputs: Inputs<'a>) -> BTreeSet<&'a str> {
    let names = effective_templates(spec, inputs).flat_map(|(_, template)| referenced_names(template));
    names.filter(|name| lookup(inputs, name).is_none()).collect()
}

/// Checks that every value can be computed. Errors never quote values, which may be secret.
pub(crate) fn check_values(site: Site<'_>, inputs: Inputs<'_>) -> Result<(), String> {
    expand(site, inputs, MAX_VALUE_BYTES).try_for_each(|(name, value)| {
        value.map(drop).map_err(|reason| format!("the derived variable {name} cannot be computed: {reason}"))
    })
}

/// Computes the derived variables. Skips a variable that can no longer be computed, so that a live release
/// can always start.
pub(crate) fn values(site: Site<'_>, inputs: Inputs<'_>) -> Variables {
    let results = expand(site, inputs, 2 * MAX_VALUE_BYTES);
    results.filter_map(|(name, value)| Some((name.clone(), Redacted(value.ok()?)))).collect()
}

fn expand<'a>(
    site: Site<'a>,
    inputs: Inputs<'a>,
    mut remaining_bytes: usize,
) -> impl Iterator<Item = (&'a String, Result<String, String>)> {
    let mut known = BTreeMap::new();
    effective_templates(site.spec, inputs).map(move |(name, template)| {
        let value = pieces(template).try_fold(String::new(), |value, piece| {
            let text = known.entry(piece).or_insert_with(|| resolve(piece, site, inputs));
            let text = text.as_deref().map_err(String::clone)?;
            remaining_bytes = remaining_bytes.checked_sub(text.len()).ok_or_else(|| {
                format!("all derived variables together may have {MAX_VALUE_BYTES} bytes; set long values directly")
            })?;
            Ok(value + text)
        });
        (name, value)
    })
}

fn resolve(piece: Piece<'_>, site: Site<'_>, inputs: Inputs<'_>) -> Result<String, String> {
    let (name, part) = match piece {
        Piece::Text(text) => return Ok(text.to_owned()),
        Piece::Address(address) => return Ok(address.of(site)),
        Piece::Variable(name, part) => (name, part),
    };
    let value = lookup(inputs, name).ok_or_else(|| format!("{name} is not set"))?;
    let text = part.map_or_else(|| Some(value.0.clone()), |part| part.of(&value.0)).ok_or_else(|| {
        format!("{name} is not a URL; write it as SCHEME://USER:PASSWORD@HOST:PORT/NAME, with special characters percent-encoded")
    })?;
    if value.is_binary() || text.contains('\0') {
        return Err(format!("{name} has binary data, which a variable cannot hold"));
    }
    Ok(text)
}

/// Returns the templates that no variable or secret overrides.
fn effective_templates<'a>(
    spec: &'a Spec,
    inputs: Inputs<'a>,
) -> impl Iterator<Item = (&'a String, &'a String)> {
    spec.derived_variables.iter().filter(move |(name, _)| lookup(inputs, name).is_none())
}

fn lookup<'a>(inputs: Inputs<'a>, name: &str) -> Option<&'a Redacted> {
    inputs.into_iter().find_map(|values| values.get(name))
}

pub(crate) fn has_address(template: &str) -> bool {
    pieces(template).any(|piece| matches!(piece, Piece::Address(_)))
}

fn pieces(template: &str) -> impl Iterator<Item = Piece<'_>> {
    template::parse(template).into_iter().flatten()
}
