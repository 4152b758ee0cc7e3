//! The four steps of a case, and what they assert of every form.

use serde_json::{Value, json};
use temps_tests::clients::chrome::Chrome;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, check_eq, wait};

use super::browser::{self, ENTER, Form, Page};
use super::case::{Case, Invalid};

/// A shorter secret could be on a page by chance.
const MIN_SECRET_LEN: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Device {
    Keyboard,
    Mouse,
}

/// What was entered into a form.
#[derive(Default)]
struct Typed {
    plain: Vec<(String, String)>,
    secrets: Vec<String>,
}

impl Case<'_> {
    pub(super) fn run_steps(&self) -> Result {
        check!(self.notice.is_some() || !self.shown.is_empty(), "the case needs `says` or `shows`");
        check!(self.notice.is_none() || self.read.is_some(), "the case needs `reads`");
        // Earlier errors belong to other cases.
        self.chrome().console_errors()?;
        let form = self.open()?;
        check!(!form.is_dangerous || self.question.is_some(), "a dangerous button needs `asks`");
        let takes_text = form.controls.iter().any(browser::Control::takes_text);
        check!(!takes_text || self.accepts_any_text || !self.invalid.is_empty(), "the case needs `invalid`");

        let before = self.await_undone()?;
        let is_only_a_button = form.controls.is_empty() && self.question.is_none();
        let mut unused_form = Some(form);
        let mut next_form = || unused_form.take().map_or_else(|| self.open(), Ok);
        if !is_only_a_button && !self.acts_untouched {
            self.submit_untouched(&next_form()?, &before).context("untouched")?;
        }
        let mut lacks_secret = !self.invalid.is_empty();
        for invalid in &self.invalid {
            let form = next_form()?;
            let typed =
                self.submit_invalid(&form, invalid, &before).context(format!("invalid {}", invalid.field))?;
            lacks_secret &= typed.secrets.is_empty() && form.controls.iter().any(|control| control.is_secret);
        }
        check!(!lacks_secret, "an invalid attempt must include a secret, to show that it does not return");
        self.submit_valid(&next_form()?, Device::Keyboard, &before).context("valid")?;

        self.undo.as_ref().map_or(Ok(()), |undo| undo()).context("undoing")?;
        let again = || {
            let form = self.open()?;
            self.submit_valid(&form, Device::Mouse, &self.await_undone()?)
        };
        again().context("valid again")
    }

    fn submit_untouched(&self, form: &Form, before: &Value) -> Result {
        let path = self.page_path()?;
        let page = self.submit(form, Device::Keyboard)?;
        if page.question.is_some() {
            let page = self.press("#question > p:last-of-type > a", Device::Keyboard)?;
            check_eq!((page.status, page.path), (200, path), "the page after declining");
        } else if let Some(refusal) = &page.refusal {
            check!(!form.controls.is_empty(), "the button was refused");
            check_refusal(&page, refusal, path.as_deref())?;
        } else {
            check!(!form.controls.is_empty(), "the button did not ask");
            check_eq!(page.status, 200, "the status");
            let notice = page.notice.as_deref();
            check!(
                notice.is_none_or(|text| text.contains("Nothing was changed")),
                "the notice reports a change"
            );
            if let Some(text) = self.filtered_out {
                check!(page.text.contains(text), "the unfiltered page lacks {text:?}");
            }
        }
        self.check_unchanged(before)
    }

    fn submit_invalid(&self, form: &Form, invalid: &Invalid, before: &Value) -> Result<Typed> {
        let path = self.page_path()?;
        let typed = self.fill_in(form, &invalid.values)?;
        let mut page = self.submit(form, Device::Keyboard)?;
        if page.question.is_some() {
            page = self.confirm(&page, &typed)?;
        }
        typed.check_no_secret_in(&page)?;
        let selector = if self.is_filter() {
            self.selector()?
        } else {
            format!("{}:has(.errors)", self.kind_selector())
        };
        let returned = Form::find(self.chrome(), &selector, "")?;
        let returned = returned.ok_or_else(|| TestError::new("the form did not return with an error"))?;
        if self.is_filter() {
            check!(page.status < 500 && page.text.contains(invalid.message), "no {:?}", invalid.message);
            check_no_flag(page.refusal.as_deref().unwrap_or_default())?;
        } else {
            check_refusal(&page, page.refusal.as_deref().unwrap_or_default(), path.as_deref())?;
            let error = &returned.control(invalid.field)?.error;
            check!(
                error.as_ref().is_some_and(|error| error.contains(invalid.message)),
                "the visible message beside the field is {error:?}, and lacks {:?}",
                invalid.message
            );
        }
        for (name, value) in &typed.plain {
            check_eq!(returned.control(name)?.value.trim(), value.trim(), "the returned input of {name}");
        }
        for control in returned.controls.iter().filter(|control| control.is_secret) {
            check_eq!(control.value, "", "the secret field {}", control.name);
        }
        self.check_unchanged(before)?;
        Ok(typed)
    }

    fn submit_valid(&self, form: &Form, device: Device, before: &Value) -> Result {
        // Both may depend on the state, which the form is about to change.
        let question = self.question.as_ref().map(|text| text.get()).transpose()?;
        let notice = self.notice.as_ref().map(|text| text.get()).transpose()?;
        let typed = self.fill_in(form, &[])?;
        if device == Device::Keyboard {
            self.submit_as_outsider(form, before).context("as a user without access")?;
        }
        let mut page = self.submit(form, device)?;
        match (&page.question, question) {
            (Some(shown), Some(text)) => {
                check!(shown.contains(&text), "the question lacks {text:?}");
                self.check_unchanged(before).context("before the answer")?;
                page = self.confirm(&page, &typed)?;
            }
            (None, None) => {}
            (Some(_), None) => return Err(TestError::new("the form asks, but the case has no `asks`")),
            (None, Some(_)) => return Err(TestError::new("the form did not ask")),
        }
        check!(
            page.status == 200 && page.refusal.is_none() && page.question.is_none(),
            "it was not accepted"
        );
        typed.check_no_secret_in(&page)?;
        if let Some(text) = notice {
            check!(
                page.notice.as_ref().is_some_and(|notice| notice.contains(&text)),
                "no notice with {text:?}"
            );
        }
        for text in &self.shown {
            self.chrome().await_text("body", &text.get()?)?;
        }
        if let Some(text) = self.filtered_out {
            check!(!page.text.contains(text), "the filtered page has {text:?}");
        }
        if self.read.is_some() {
            let has_acted =
                |state: &Value| self.expected.as_ref().map_or(state != before, |test| test(state));
            self.await_state("the effect", has_acted)?;
        }
        self.check.as_ref().map_or(Ok(()), |check| check())
    }

    fn submit_as_outsider(&self, form: &Form, before: &Value) -> Result {
        let (path, fields) = form.request(self.chrome())?;
        // Filters and the forms for signing in have other paths.
        if self.needs_no_role || !path.starts_with("/forms/") {
            return Ok(());
        }
        self.walk.outsider.check_refused(&path, &fields)?;
        self.check_unchanged(before)
    }

    /// Loads the page until it has the form.
    fn open(&self) -> Result<Form> {
        let attempt = || {
            (self.reach)()?;
            Form::find(self.chrome(), &self.selector()?, self.button)
        };
        wait::find("the page to have the form", self.timeout, || attempt().transpose())?
    }

    /// Enters the valid values, except where `replacements` has others.
    fn fill_in(&self, form: &Form, replacements: &[(&str, &str)]) -> Result<Typed> {
        let mut values = Vec::new();
        for (name, value) in &self.valid {
            if replacements.iter().all(|(replaced, _)| replaced != name) {
                values.push((*name, value.get()?));
            }
        }
        values.extend(replacements.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let mut typed = Typed::default();
        for (name, value) in values {
            form.fill(self.chrome(), name, &value).context(name)?;
            if form.control(name)?.is_secret {
                let is_telling = |line: &&str| line.len() >= MIN_SECRET_LEN && !line.starts_with("-----");
                typed.secrets.extend(value.lines().filter(is_telling).map(str::to_owned));
            } else {
                typed.plain.push((name.to_owned(), value));
            }
        }
        Ok(typed)
    }

    fn submit(&self, form: &Form, device: Device) -> Result<Page> {
        let button = format!("{} button", form.selector);
        browser::unfold(self.chrome(), &button)?;
        // A live update could move the button away from under the pointer.
        let can_pause = "return !!document.querySelector('#hold:not([hidden])')";
        if device == Device::Mouse && self.chrome().evaluate(can_pause)? == true {
            self.chrome().fill_input("#hold", ENTER)?;
        }
        self.press(&button, device)
    }

    fn confirm(&self, question: &Page, typed: &Typed) -> Result<Page> {
        typed.check_no_secret_in(question)?;
        browser::accept_harms(self.chrome(), question)?;
        self.press("#question button", Device::Keyboard)
    }

    /// Activates a button or a link, and returns the page that it leads to.
    fn press(&self, selector: &str, device: Device) -> Result<Page> {
        let chrome = self.chrome();
        chrome.navigate(self.timeout, || match device {
            Device::Keyboard => chrome.fill_input(selector, ENTER),
            Device::Mouse => chrome.click(selector),
        })?;
        let page = Page::read(chrome)?;
        let mut errors = chrome.console_errors()?;
        // The browser logs the status of a refusal as an error.
        let own_status = format!("responded with a status of {}", page.status);
        if let Some(index) = errors.iter().position(|error| error.contains(&own_status)) {
            errors.remove(index);
        }
        check!(errors.is_empty(), "errors in the console: {errors:?}");
        Ok(page)
    }

    /// Waits until the expected effect is absent, so that it proves something afterwards. Returns the state.
    fn await_undone(&self) -> Result<Value> {
        self.await_state("a state without the effect", |state| {
            !self.expected.as_ref().is_some_and(|test| test(state))
        })
    }

    fn await_state(&self, description: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut last = Ok(Value::Null);
        let result = wait::find(description, self.timeout, || {
            last = self.state();
            last.as_ref().ok().filter(|state| condition(state)).cloned()
        });
        result.context(last.map_or_else(|error| error.to_string(), |state| format!("the state is {state}")))
    }

    fn check_unchanged(&self, before: &Value) -> Result {
        check_eq!(self.state()?.to_string(), before.to_string(), "the state has changed");
        Ok(())
    }

    fn state(&self) -> Result<Value> {
        self.read.as_ref().map_or(Ok(Value::Null), |read| read())
    }

    fn page_path(&self) -> Result<Option<String>> {
        Ok(self.chrome().evaluate("return document.body.dataset.page")?.as_str().map(str::to_owned))
    }

    fn is_filter(&self) -> bool {
        self.form.contains(".html")
    }

    fn kind_selector(&self) -> String {
        if self.is_filter() {
            "form[method=get]".to_owned()
        } else {
            format!("form[data-form={}]", self.form)
        }
    }

    fn selector(&self) -> Result<String> {
        self.hidden.iter().try_fold(self.kind_selector(), |selector, (name, value)| {
            Ok(format!("{selector}:has([name='{name}'][value={}])", json!(value.get()?)))
        })
    }

    fn chrome(&self) -> &Chrome {
        &self.walk.chrome
    }
}

impl Typed {
    fn check_no_secret_in(&self, page: &Page) -> Result {
        let html =
            page.html.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&");
        for secret in &self.secrets {
            check!(
                !html.contains(secret) && !page.url.contains(secret),
                "the page has the secret {secret:?}"
            );
        }
        Ok(())
    }
}

fn check_refusal(page: &Page, message: &str, path: Option<&str>) -> Result {
    check!((400..500).contains(&page.status), "the refusal has the status {}", page.status);
    check_eq!(page.path.as_deref(), path, "the page of the refusal");
    check_no_flag(message)
}

fn check_no_flag(message: &str) -> Result {
    let mut words = message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let flag =
        words.find(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_lowercase)));
    check!(flag.is_none(), "the message names a flag of the CLI: {message}");
    Ok(())
}
