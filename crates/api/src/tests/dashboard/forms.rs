//! Fills in and submits the forms of a page as a browser does.

use super::super::http::TestResponse;
use super::{Browser, header};

/// A form of a page, with the values that a browser would submit for it.
#[derive(Clone, Debug)]
pub(in crate::tests) struct PageForm {
    action: String,
    pub(in crate::tests) fields: Vec<(String, String)>,
    hidden: Vec<(String, String)>,
}

/// The page on which a submitted form ends, after its question and its redirect.
pub(in crate::tests) struct Outcome {
    pub(in crate::tests) status: u16,
    /// The path of the page, without its query. Empty if there was no redirect.
    pub(in crate::tests) path: String,
    /// The page that asked for a confirmation, or nothing.
    pub(in crate::tests) question: String,
    pub(in crate::tests) page: String,
}

impl Browser<'_> {
    /// Loads `page` and fills in its form `name`. A value for a hidden field selects among several such forms.
    pub(in crate::tests) async fn fill(&self, page: &str, name: &str, values: &[(&str, &str)]) -> PageForm {
        let response = self.get(page).await;
        assert_eq!(response.status, 200, "{page}: {}", response.text);
        PageForm::find(&response.text, &format!("data-form=\"{name}\""), values)
    }

    /// Fills in a form, submits it, and confirms its question.
    pub(in crate::tests) async fn submit(&self, page: &str, name: &str, values: &[(&str, &str)]) -> Outcome {
        self.send(&self.fill(page, name, values).await).await
    }

    /// Submits a form that was filled in earlier, and confirms its question with all its harms.
    pub(in crate::tests) async fn send(&self, form: &PageForm) -> Outcome {
        let mut response = self.press(form).await;
        let mut question = String::new();
        if response.status == 200 && response.text.contains("id=\"question\"") {
            question = response.text;
            response = self.press(&PageForm::confirmation(&question)).await;
        }
        let mut path = String::new();
        if response.status == 303 {
            let location = header(&response.headers, "location").to_owned();
            let new_cookie = header(&response.headers, "set-cookie").split(';').next().unwrap();
            let browser = Browser { cluster: self.cluster, cookie: format!("{new_cookie}; {}", self.cookie) };
            response = browser.get(&location).await;
            path = location.split('?').next().unwrap().to_owned();
        }
        Outcome { status: response.status, path, question: unescape(&question), page: response.text }
    }

    /// Presses the button of a form, and does nothing else.
    pub(in crate::tests) async fn press(&self, form: &PageForm) -> TestResponse {
        let fields: Vec<_> = form.fields.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        self.post(&form.action, &fields, &[]).await
    }
}

impl PageForm {
    /// Returns the form of a page that asks a question, with all its boxes checked.
    pub(in crate::tests) fn confirmation(page: &str) -> Self {
        Self::find(&page.replace("type=\"checkbox\"", "type=\"checkbox\" checked"), "id=\"question\"", &[])
    }

    pub(in crate::tests) fn find(page: &str, marker: &str, values: &[(&str, &str)]) -> Self {
        let forms = page.split("<form").skip(1).map(|rest| rest.split("</form>").next().unwrap());
        let is_selected = |form: &Self| {
            values
                .iter()
                .all(|(name, value)| form.hidden.iter().all(|(own, text)| own != name || text == value))
        };
        let form = forms.filter(|html| html.contains(marker)).map(Self::parse).find(is_selected);
        assert!(form.is_some(), "no form with {marker} and {values:?} in {page}");
        let mut form = form.unwrap();
        for (name, _) in values {
            assert!(page.contains(&format!("name=\"{name}\"")), "no field {name} in {page}");
            form.fields.retain(|(own, _)| own != name);
        }
        form.fields.extend(values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        form
    }

    pub(in crate::tests) fn value(&self, name: &str) -> &str {
        self.fields.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }

    fn parse(html: &str) -> Self {
        let mut form =
            Self { action: attribute(html, "action").unwrap(), fields: Vec::new(), hidden: Vec::new() };
        for (offset, _) in html.match_indices('<') {
            let (tag, rest) = html[offset..].split_once('>').unwrap();
            let Some(name) = attribute(tag, "name") else { continue };
            let value = match attribute(tag, "type").as_deref() {
                Some("checkbox") if !tag.contains(" checked") => continue,
                Some("checkbox") => attribute(tag, "value").unwrap_or_else(|| "on".to_owned()),
                _ if tag.starts_with("<textarea") => unescape(&rest[1..rest.find("</textarea>").unwrap()]),
                _ if tag.starts_with("<select") => {
                    let options: Vec<_> =
                        rest[..rest.find("</select>").unwrap()].split("<option").skip(1).collect();
                    let option =
                        options.iter().find(|option| option.contains(" selected>")).or(options.first());
                    attribute(option.unwrap(), "value").unwrap()
                }
                _ => attribute(tag, "value").unwrap_or_default(),
            };
            if tag.contains("type=\"hidden\"") {
                form.hidden.push((name.clone(), value.clone()));
            }
            form.fields.push((name, value));
        }
        form
    }
}

impl Outcome {
    /// Checks that the form was accepted, and that the next page reports `expected`.
    #[track_caller]
    pub(in crate::tests) fn done(self, expected: &str) -> Self {
        assert_eq!(self.status, 200, "{}", self.page);
        let notice = self.text_after("id=\"result\"", "</p>");
        assert!(notice.contains(expected), "{expected:?} is not in {notice:?}");
        self
    }

    /// Checks that the user was asked a question that contains `expected`.
    #[track_caller]
    pub(in crate::tests) fn asked(self, expected: &str) -> Self {
        assert!(self.question.contains(expected), "{expected:?} is not in {:?}", self.question);
        self
    }

    /// Checks that the form has returned with `expected` beside `field`, or elsewhere if `field` is empty.
    #[track_caller]
    pub(in crate::tests) fn refused(self, field: &str, expected: &str) -> Self {
        assert!(self.status >= 400, "status {}: {}", self.status, self.page);
        let message = match field {
            "" if self.page.contains("notice bad errors") => self.text_after("notice bad errors", "</div>"),
            "" => self.text_after("id=\"result\"", "</p>"),
            _ => {
                let form = self.text_after("notice bad errors", "</form>");
                let notes = form.split_once(&format!("-{field}-notes\">\n")).map(|(_, rest)| rest);
                assert!(notes.is_some(), "there is no message beside {field} in {form}");
                notes.unwrap().split("</div>").next().unwrap().to_owned()
            }
        };
        assert!(message.contains(expected), "{expected:?} is not in {message:?}");
        assert!(!message.replace("-----", "").contains("--"), "a flag is in {message:?}");
        self
    }

    /// Returns the secret that the page shows once.
    pub(in crate::tests) fn secret(&self) -> String {
        self.text_after("<pre class=\"secret\" tabindex=\"0\">", "</pre>")
    }

    #[track_caller]
    fn text_after(&self, start: &str, end: &str) -> String {
        let rest = self.page.rsplit_once(start).map(|(_, rest)| rest);
        assert!(rest.is_some(), "{start:?} is not in {}", self.page);
        unescape(rest.unwrap().split(end).next().unwrap())
    }
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    tag.split_once(&format!(" {name}=\"")).map(|(_, rest)| unescape(rest.split('"').next().unwrap()))
}

fn unescape(html: &str) -> String {
    let entities = [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">"), ("&#38;", "&")];
    entities.iter().fold(html.to_owned(), |text, (entity, character)| text.replace(entity, character))
}
