//! Reads pages and operates their forms. The input comes from keys and clicks.

use std::fmt;

use serde::Deserialize;
use serde_json::{Value, json};
use temps_tests::clients::chrome::Chrome;
use temps_tests::error::{Result, TestError};

/// WebDriver's codes for keys.
pub(super) const ENTER: &str = "\u{e007}";
const SPACE: &str = "\u{e00d}";
/// Ctrl+A and Backspace.
const CLEAR: &str = "\u{e009}a\u{e000}\u{e003}";
/// Longer values are pasted, because each key takes milliseconds.
const MAX_TYPED_LEN: usize = 24;

#[derive(Deserialize)]
pub(super) struct Page {
    pub(super) status: u16,
    /// The page that a form belongs to, whatever address has delivered it.
    pub(super) path: Option<String>,
    pub(super) url: String,
    pub(super) html: String,
    pub(super) text: String,
    pub(super) question: Option<String>,
    pub(super) notice: Option<String>,
    pub(super) refusal: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Form {
    pub(super) selector: String,
    pub(super) is_dangerous: bool,
    pub(super) controls: Vec<Control>,
}

#[derive(Deserialize)]
pub(super) struct Control {
    pub(super) name: String,
    kind: String,
    pub(super) value: String,
    pub(super) is_secret: bool,
    /// The message beside the control.
    pub(super) error: Option<String>,
    is_folded: bool,
}

impl Page {
    pub(super) fn read(chrome: &Chrome) -> Result<Self> {
        Ok(serde_json::from_value(chrome.evaluate(
            "const text = selector => document.querySelector(selector)?.innerText;
             return {
                 status: performance.getEntriesByType('navigation')[0].responseStatus,
                 path: document.body.dataset.page,
                 url: location.href,
                 html: document.documentElement.outerHTML,
                 text: text('main') ?? text('body'),
                 question: text('#question'),
                 notice: text('#result.done'),
                 refusal: text('#result.bad, form .errors, .dialog [role=alert]'),
             }",
        )?)?)
    }
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = [&self.refusal, &self.question, &self.notice].into_iter().flatten().next();
        let text: String = message.unwrap_or(&self.text).chars().take(500).collect();
        write!(f, "{} ({}): {text:?}", self.url, self.status)
    }
}

impl Form {
    /// Finds the first form that matches `selector`, and whose button has `label` in one of its names.
    pub(super) fn find(chrome: &Chrome, selector: &str, label: &str) -> Result<Option<Self>> {
        Ok(serde_json::from_value(chrome.evaluate(&format!(
            "const [selector, label] = {};
             const form = [...document.querySelectorAll(selector)].find(form => {{
                 const button = form.querySelector('button');
                 return button && (button.textContent + ' ' + button.ariaLabel).includes(label);
             }});
             if (!form) return null;
             const controls = [...form.querySelectorAll('input:not([type=hidden]), select, textarea')];
             const ticked = name => controls.filter(box => box.name == name && box.checked).map(box => box.value);
             const [id, action] = [form.getAttribute('id'), form.getAttribute('action')];
             return {{
                 selector: id ? `form[id='${{id}}']` : selector + (action ? `[action='${{action}}']` : ''),
                 is_dangerous: !!form.querySelector('button.danger'),
                 controls: controls.map(control => ({{
                     name: control.name,
                     kind: control.type,
                     value: control.type == 'checkbox' ? ticked(control.name).join(' ') : control.value,
                     is_secret: 'secret' in control.dataset || control.type == 'password',
                     error: control.closest('.control')?.querySelector('.error')?.innerText,
                     is_folded: !!control.closest('details:not([open])'),
                 }})),
             }}",
            json!([selector, label])
        ))?)?)
    }

    /// Returns the path and the fields that the browser would send now.
    pub(super) fn request(&self, chrome: &Chrome) -> Result<(String, Vec<(String, String)>)> {
        let request =
            query(chrome, &self.selector, "[it.getAttribute('action') ?? '', [...new FormData(it)]]")?;
        Ok(serde_json::from_value(request)?)
    }

    pub(super) fn control(&self, name: &str) -> Result<&Control> {
        self.controls.iter().find(|control| control.name == name).ok_or_else(|| {
            let names: Vec<_> = self.controls.iter().map(|control| &control.name).collect();
            TestError::new(format!("the form has no field {name}, only {names:?}"))
        })
    }

    pub(super) fn fill(&self, chrome: &Chrome, name: &str, value: &str) -> Result {
        let (control, selector) = (self.control(name)?, format!("{} [name='{name}']", self.selector));
        if control.is_folded {
            unfold(chrome, &selector)?;
        }
        match control.kind.as_str() {
            "checkbox" => {
                let (old, new) = (control.value.split_whitespace(), value.split_whitespace());
                let mut toggled = old.clone().chain(new.clone()).filter(|value| {
                    old.clone().any(|old| old == *value) != new.clone().any(|new| new == *value)
                });
                toggled.try_for_each(|value| {
                    chrome.fill_input(&format!("{selector}:is([value='{value}'], :not([value]))"), SPACE)
                })
            }
            "select-one" => {
                let options = query(chrome, &selector, "[...it.options].map(option => option.value)")?;
                let index = options.as_array().into_iter().flatten().position(|option| option == value);
                let index = index.ok_or_else(|| TestError::new(format!("no {value:?} in {options}")))?;
                chrome.click(&format!("{selector} option:nth-of-type({})", index + 1))
            }
            // The keys for a date depend on the browser's locale.
            "datetime-local" | "date" => {
                query(chrome, &selector, &format!("it.value = {}", json!(value))).map(drop)
            }
            _ if value.len() > MAX_TYPED_LEN || value.contains(['\n', '\t']) => {
                chrome.fill_input(&selector, CLEAR)?;
                chrome.paste(value)
            }
            _ if control.value.is_empty() => chrome.fill_input(&selector, value),
            _ => chrome.fill_input(&selector, &format!("{CLEAR}{value}")),
        }
    }
}

impl Control {
    pub(super) fn takes_text(&self) -> bool {
        !["checkbox", "select-one"].contains(&self.kind.as_str())
    }
}

/// Opens the `<details>` around an element, from the outside in.
pub(super) fn unfold(chrome: &Chrome, selector: &str) -> Result {
    // A summary has no selector of its own, so the script marks it.
    let outermost_summary = "{
        let fold = null;
        for (let e = it; e; e = e.parentElement) if (e.matches('details:not([open])')) fold = e;
        if (!fold) return null;
        for (const old of document.querySelectorAll('[data-unfold]')) delete old.dataset.unfold;
        return fold.querySelector('summary').dataset.unfold = '';
    }";
    for _ in 0..5 {
        if query(chrome, selector, outermost_summary)?.is_null() {
            return Ok(());
        }
        // If a live update has removed the mark, the next round sets it again.
        drop(chrome.fill_input("[data-unfold]", ENTER));
    }
    Err(TestError::new(format!("the keyboard does not unfold {selector}")))
}

/// Ticks the box of each harm on the page of a question.
pub(super) fn accept_harms(chrome: &Chrome, page: &Page) -> Result {
    for _ in page.html.matches("name=\"form:accept\"") {
        chrome.fill_input("#question [name='form:accept']:not(:checked)", SPACE)?;
    }
    Ok(())
}

/// Evaluates the body of an arrow function whose argument `it` is the first element that matches `selector`.
fn query(chrome: &Chrome, selector: &str, body: &str) -> Result<Value> {
    chrome.evaluate(&format!("return (it => {body})(document.querySelector({}))", json!(selector)))
}
