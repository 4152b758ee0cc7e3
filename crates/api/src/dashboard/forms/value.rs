//! The types of a form's fields, and how they are parsed.

use std::collections::BTreeMap;

use tonic::Code;

use super::input::Input;
use super::refusal::Refusal;

/// Why the input of one field is invalid.
#[derive(Debug)]
pub(in crate::dashboard) struct FieldError {
    pub(super) name: String,
    pub(super) message: String,
}

/// The type of a field.
pub(in crate::dashboard) trait Value: Sized {
    /// A secret is never sent back to the browser.
    const IS_SECRET: bool = false;

    fn read(input: &Input, name: &str) -> Result<Self, FieldError>;
}

/// A value that is written as one text.
pub(in crate::dashboard) trait Text: Sized {
    const IS_SECRET: bool = false;
    /// Whether empty input is an error. Use `Option` for a field that may be left empty.
    const IS_REQUIRED: bool = true;
    /// Whether spaces around the input are removed.
    const IS_TRIMMED: bool = true;
    /// Whether a login in the input is removed before a refused form shows it again.
    const IS_ADDRESS: bool = false;

    /// The error is a sentence that says what to enter.
    fn parse(text: &str) -> Result<Self, String>;

    fn format(&self) -> String;
}

/// Text whose surrounding spaces matter, such as a password or the value of a variable.
pub(in crate::dashboard) struct Verbatim(pub(in crate::dashboard) String);

/// A certificate or a key in PEM format.
#[derive(Default)]
pub(in crate::dashboard) struct Pem(pub(in crate::dashboard) String);

/// A list that is separated by commas or spaces. It may be empty.
#[derive(Default)]
pub(in crate::dashboard) struct Words(pub(in crate::dashboard) Vec<String>);

/// A value that no page shows, not even after its form was refused.
pub(in crate::dashboard) struct Secret<T>(pub(in crate::dashboard) T);

/// A field that starts with a stored value. Acting only on changed fields leaves alone what a colleague has
/// changed since the page was loaded.
pub(in crate::dashboard) struct Edit<T> {
    pub(in crate::dashboard) value: T,
    /// The values that the page showed.
    pub(in crate::dashboard) shown: Vec<String>,
    pub(in crate::dashboard) is_changed: bool,
}

impl<T> Edit<T> {
    /// Returns the value if the user has changed it.
    pub(in crate::dashboard) fn changed(self) -> Option<T> {
        self.is_changed.then_some(self.value)
    }
}

impl<T: Text> Edit<T> {
    /// Refuses an edit of the field `name` if somebody else has changed its value since the page was loaded.
    pub(in crate::dashboard) fn check_stored(
        &self,
        name: impl Into<String>,
        stored: &T,
    ) -> Result<(), Refusal> {
        let stored = stored.format();
        if !self.is_changed || self.shown.concat() == stored.trim() || self.value.format() == stored {
            return Ok(());
        }
        let change =
            if stored.is_empty() { "cleared this".to_owned() } else { format!("set this to {stored}") };
        let message = format!(
            "Nothing was changed: somebody has {change} since the page was loaded. Submit the form again to \
             replace their change."
        );
        Err(Refusal::of_field(name, message).with_code(Code::Aborted))
    }
}

/// Returns the name of the hidden field that has the stored value of an [`Edit`].
pub(super) fn shown_field(name: &str) -> String {
    format!("was:{name}")
}

impl<T: Text> Value for T {
    const IS_SECRET: bool = <T as Text>::IS_SECRET;

    fn read(input: &Input, name: &str) -> Result<Self, FieldError> {
        let text = if T::IS_TRIMMED { input.get(name).trim() } else { input.get(name) };
        let value = match text {
            "" if T::IS_REQUIRED => Err("This field is required.".to_owned()),
            text => T::parse(text),
        };
        value.map_err(|message| FieldError { name: name.to_owned(), message })
    }
}

/// The checked boxes of a group.
impl Value for Vec<String> {
    fn read(input: &Input, name: &str) -> Result<Self, FieldError> {
        Ok(input.all(name).to_vec())
    }
}

impl<T: Value> Value for Edit<T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn read(input: &Input, name: &str) -> Result<Self, FieldError> {
        let trimmed = |values: &[String]| {
            let values = values.iter().map(|value| value.trim().to_owned());
            let mut values: Vec<_> = values.filter(|value| !value.is_empty()).collect();
            values.sort();
            values
        };
        let shown = trimmed(input.all(&shown_field(name)));
        Ok(Self { value: T::read(input, name)?, is_changed: shown != trimmed(input.all(name)), shown })
    }
}

/// One field for each of several things, such as the processes of an environment.
impl<T: Value> Value for BTreeMap<String, T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn read(input: &Input, name: &str) -> Result<Self, FieldError> {
        input
            .keys_of(name)
            .map(|key| Ok((key.to_owned(), T::read(input, &format!("{name}.{key}"))?)))
            .collect()
    }
}

impl<T: Text> Text for Option<T> {
    const IS_SECRET: bool = T::IS_SECRET;
    const IS_REQUIRED: bool = false;
    const IS_TRIMMED: bool = T::IS_TRIMMED;
    const IS_ADDRESS: bool = T::IS_ADDRESS;

    fn parse(text: &str) -> Result<Self, String> {
        Some(text).filter(|text| !text.is_empty()).map(T::parse).transpose()
    }

    fn format(&self) -> String {
        self.as_ref().map(T::format).unwrap_or_default()
    }
}

impl<T: Text> Text for Secret<T> {
    const IS_SECRET: bool = true;
    const IS_REQUIRED: bool = T::IS_REQUIRED;
    const IS_TRIMMED: bool = T::IS_TRIMMED;

    fn parse(text: &str) -> Result<Self, String> {
        T::parse(text).map(Self)
    }

    fn format(&self) -> String {
        String::new()
    }
}

impl Text for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }

    fn format(&self) -> String {
        self.clone()
    }
}

impl Text for Verbatim {
    const IS_TRIMMED: bool = false;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(text.to_owned()))
    }

    fn format(&self) -> String {
        self.0.clone()
    }
}

impl Text for Pem {
    fn parse(text: &str) -> Result<Self, String> {
        match text.contains("-----BEGIN ") {
            true => Ok(Self(format!("{text}\n"))),
            false => {
                Err("Paste the whole PEM file, from its -----BEGIN line to its -----END line.".to_owned())
            }
        }
    }

    fn format(&self) -> String {
        self.0.clone()
    }
}

impl Text for Words {
    const IS_REQUIRED: bool = false;

    fn parse(text: &str) -> Result<Self, String> {
        let words = text.split(|c: char| c == ',' || c.is_whitespace());
        Ok(Self(words.filter(|word| !word.is_empty()).map(str::to_owned).collect()))
    }

    fn format(&self) -> String {
        self.0.join(", ")
    }
}

/// What a checked box submits.
pub(super) const CHECKED: &str = "on";

impl Text for bool {
    const IS_REQUIRED: bool = false;

    fn parse(text: &str) -> Result<Self, String> {
        Ok(!text.is_empty())
    }

    fn format(&self) -> String {
        if *self { CHECKED } else { "" }.to_owned()
    }
}

macro_rules! whole_numbers {
    ($($type:ty),*) => {$(
        impl Text for $type {
            fn parse(text: &str) -> Result<Self, String> {
                text.parse().map_err(|error: std::num::ParseIntError| match error.kind() {
                    std::num::IntErrorKind::PosOverflow => format!("Enter a number up to {}.", Self::MAX),
                    _ => "Enter a whole number, using only digits.".to_owned(),
                })
            }

            fn format(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

whole_numbers!(u16, u32, u64);
