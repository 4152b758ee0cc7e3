//! Expands variables such as `${PORT:-80}`, and reads `.env` files, as Compose does.

use std::collections::BTreeMap;

use crate::dotenv::{self, SyntaxError};
use crate::import::limits::{Budget, MAX_DEPTH};
use crate::import::node::{Node, Value};
use crate::import::placeholder;
use crate::import::secrets::{is_secret, url_password};

pub(super) type Variables = BTreeMap<String, String>;

/// Keys whose values are searched for secrets, and for the host names of other services.
const SEARCHED_KEYS: [&str; 4] = ["environment", "command", "entrypoint", "healthcheck"];

/// What to do with a variable that holds a URL with a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urls {
    Keep,
    Hide,
}

pub(super) struct Interpolator<'a> {
    variables: &'a Variables,
    budget: &'a mut Budget,
    urls: Urls,
    /// Whether a `${` was not a valid reference. It stays in the text.
    pub(super) has_invalid_syntax: bool,
}

impl<'a> Interpolator<'a> {
    pub(super) fn new(variables: &'a Variables, budget: &'a mut Budget) -> Self {
        Self { variables, budget, urls: Urls::Keep, has_invalid_syntax: false }
    }

    /// Expands all values. Secrets and variables without a value become placeholders.
    pub(super) fn expand_all(&mut self, node: &mut Node, urls: Urls) -> Result<(), String> {
        match &mut node.value {
            Value::Null => Ok(()),
            Value::Scalar(text) => {
                self.urls = urls;
                *text = self.expand(text, 0)?;
                Ok(())
            }
            Value::List(items) => items.iter_mut().try_for_each(|item| self.expand_all(item, urls)),
            Value::Map(map) => map.iter_mut().try_for_each(|(key, child)| {
                self.expand_all(child, if SEARCHED_KEYS.contains(&key.as_str()) { Urls::Keep } else { urls })
            }),
        }
    }

    fn expand(&mut self, text: &str, depth: usize) -> Result<String, String> {
        if depth > MAX_DEPTH {
            return Err(format!("its variables are nested more than {MAX_DEPTH} levels deep"));
        }
        let (mut result, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            result.push_str(before);
            let (expression, next) = match after.strip_prefix('{') {
                Some(inside) => match closing_brace(inside) {
                    Some(end) => (&inside[..end], &inside[end + 1..]),
                    None => {
                        self.has_invalid_syntax = true;
                        return Ok(format!("{result}${after}"));
                    }
                },
                None => after.split_at(name_length(after)),
            };
            let value = self.evaluate(expression, depth)?;
            self.has_invalid_syntax |= value.is_none() && after.starts_with('{');
            rest = if value.is_some() { next } else { after.strip_prefix('$').unwrap_or(after) };
            let value = value.as_deref().unwrap_or("$");
            self.budget.spend(expression.len())?;
            result.push_str(value);
        }
        Ok(result + rest)
    }

    /// Evaluates what is between `${` and `}`. Returns `None` if that is invalid.
    fn evaluate(&mut self, expression: &str, depth: usize) -> Result<Option<String>, String> {
        let (name, modifier) = expression.split_at(name_length(expression));
        if name.is_empty() {
            return Ok(None);
        }
        let stored = self.variables.get(name);
        let (value, modifier) = match modifier.strip_prefix(':') {
            Some("") => return Ok(None),
            Some(modifier) => (stored.filter(|value| !value.is_empty()), modifier),
            None => (stored, modifier),
        };
        let value = match (modifier.chars().next(), value) {
            (Some('+'), Some(_)) => return self.expand(&modifier[1..], depth + 1).map(Some),
            (Some('+'), None) => String::new(),
            (None | Some('-' | '?'), Some(value)) => value.clone(),
            (Some('-'), None) => self.expand(&modifier[1..], depth + 1)?,
            (None | Some('?'), None) => return Ok(Some(placeholder::missing(name))),
            (Some(_), _) => return Ok(None),
        };
        self.budget.spend(value.len())?;
        let is_hidden = is_secret(name, Some(&value))
            && (self.urls == Urls::Hide || url_password(&value).is_none())
            && !placeholder::has_secret(&value);
        Ok(Some(if is_hidden { placeholder::secret(name) } else { value }))
    }
}

fn name_length(text: &str) -> usize {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return 0;
    }
    text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(text.len())
}

/// Finds the closing `}` in `text`, which starts just after the opening `{`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (index, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(index),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Adds the variables of a `.env` file. Errors never contain a value.
pub(super) fn read_dotenv(text: &str, variables: &mut Variables, budget: &mut Budget) -> Result<(), String> {
    for entry in dotenv::entries(text) {
        let entry = entry.map_err(|SyntaxError { offset, reason }| {
            format!("line {}: {reason}", 1 + text[..offset].matches('\n').count())
        })?;
        let value = Interpolator::new(variables, budget).expand(&entry.template, 0)?;
        variables.insert(entry.name.to_owned(), value);
    }
    Ok(())
}
