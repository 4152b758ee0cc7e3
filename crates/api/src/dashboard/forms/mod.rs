//! The one way to build a form that changes something.
//!
//! [`form!`] declares a struct. Each of its fields has a type, which parses the input and says whether it is
//! required or secret, and a [`Field`], which gives the label and the stored value. A template shows the form
//! with `Name::show(layout, …)`, and [`Action`] says what the form asks and does.
//!
//! - An accepted form redirects to a page that says what it did.
//! - A refused form returns on its own page, with the message beside its field. Its secrets are empty.
//! - A form whose action has a [`Question`] acts only once that exact question has been confirmed.
//!
//! The names of the fields that this module adds contain a colon, so no struct can have them.

mod address;
mod confirm;
mod field;
mod input;
mod outcome;
mod refusal;
mod sealed;
mod stored;
mod submit;
mod value;
mod view;

pub(super) use address::Address;
pub(super) use confirm::{Answer, Question};
pub(super) use field::Field;
pub(super) use input::Input;
pub(super) use outcome::{Done, Notice, SECRET_PATH, secret_page};
pub(super) use refusal::{Refusal, Refused, for_page};
pub(super) use stored::digest;
pub(super) use submit::FormRoutes;
pub(super) use value::{Edit, FieldError, Pem, Secret, Text, Value, Verbatim, Words};
pub(super) use view::{Button, FormContext, FormView};

use super::session::Session;

/// A struct that [`form!`] has declared.
pub(super) trait Form: Sized + Send + Sync + 'static {
    const NAME: &'static str;
    /// The name of each field, and whether its value is secret.
    const FIELDS: &'static [(&'static str, bool)];

    /// Parses all fields, and returns the error of each one that is invalid.
    fn parse(input: &Input) -> Result<Self, Vec<FieldError>>;
}

/// What a signed-in user's form does. Both methods call operations as the session's user, which check the
/// permissions.
pub(super) trait Action: Form {
    const NEEDS_QUORUM: bool = true;

    /// Returns what the user must confirm first. Whatever removes, replaces or rolls back has a question.
    fn question(&self, _session: &Session) -> impl Future<Output = Result<Option<Question>, Refusal>> + Send {
        async { Ok(None) }
    }

    fn run(self, session: &Session, answer: Answer) -> impl Future<Output = Result<Done, Refusal>> + Send;
}

/// Declares a form: the arguments of its `show` function, its fields, and its [`Button`].
///
/// ```text
/// form! {
///     pub(super) struct VerifyDomain(domain: &Domain) {
///         name: String = Field::hidden(domain.name.clone()),
///         port: Option<u16> = Field::text("Port").example("80"),
///     } => Button::new("Verify").named(format!("Verify {}", domain.name))
/// }
/// ```
macro_rules! form {
    (
        $(#[$meta:meta])*
        $visibility:vis struct $form:ident($($argument:ident: $argument_type:ty),* $(,)?) {
            $($(#[$field_meta:meta])* $name:ident: $type:ty = $field:expr,)*
        } => $button:expr
    ) => {
        $(#[$meta])*
        $visibility struct $form {
            $($(#[$field_meta])* $name: $type,)*
        }

        impl $form {
            $visibility fn show(
                context: impl AsRef<$crate::dashboard::forms::FormContext>,
                $($argument: $argument_type),*
            ) -> $crate::dashboard::forms::FormView {
                $crate::dashboard::forms::FormView::new(stringify!($form), $button)
                    $(.with_field::<$type>(stringify!($name), $field))*
                    .on_page(context.as_ref())
            }
        }

        impl $crate::dashboard::forms::Form for $form {
            const NAME: &'static str = stringify!($form);
            const FIELDS: &'static [(&'static str, bool)] =
                &[$((stringify!($name), <$type as $crate::dashboard::forms::Value>::IS_SECRET)),*];

            #[allow(unused_variables, unreachable_patterns, reason = "a form may have no fields")]
            fn parse(
                input: &$crate::dashboard::forms::Input,
            ) -> Result<Self, Vec<$crate::dashboard::forms::FieldError>> {
                match ($(<$type as $crate::dashboard::forms::Value>::read(input, stringify!($name)),)*) {
                    ($(Ok($name),)*) => Ok(Self { $($name),* }),
                    ($($name,)*) => Err([$($name.err(),)* None].into_iter().flatten().collect()),
                }
            }
        }
    };
}

pub(super) use form;
