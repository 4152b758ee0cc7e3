//! A person who owns one project, and uses one interface. What that interface cannot do, they do with the CLI.

use std::cell::RefCell;
use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::clients::chrome::Chrome;
use temps_tests::clients::dashboard;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::deployment::{deployment_number, json_list};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

use super::site::Site;

const EVERY_HARM: &str = "no-password,no-allowlist,public-address,no-address,unmount:data,unmount:storage,\
                          older-commit,other-application";
/// The committer's time of a late commit, in Unix seconds.
const LONG_AGO: u64 = 1_600_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interface {
    Cli,
    Http,
    Dashboard,
    Git,
}

pub(super) struct Operator<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) project: String,
    pub(super) interface: Interface,
    pub(super) repository: Repository,
    browser: Option<Chrome>,
    /// The newest deployment of each version.
    deployments: RefCell<BTreeMap<&'static str, u64>>,
}

/// What an interface has answered.
#[derive(Debug)]
pub(super) struct Reply {
    /// The deployment, unless the request has failed.
    pub(super) number: Option<u64>,
    pub(super) text: String,
}

impl Reply {
    pub(super) fn accepted(self) -> Result<u64> {
        self.number.ok_or_else(|| TestError::new(format!("the request has failed: {}", self.text)))
    }

    pub(super) fn check_refused(&self, reason: &str) -> Result {
        check!(self.number.is_none() && self.text.contains(reason), "no refusal with {reason:?}: {self:?}");
        Ok(())
    }
}

impl<'a> Operator<'a> {
    pub(super) fn new(cluster: &'a Cluster, interface: Interface) -> Result<Self> {
        let project = format!("{interface:?}").to_lowercase();
        let browser =
            (interface == Interface::Dashboard).then(|| dashboard::sign_in(cluster, "ada", 0)).transpose()?;
        let repository = Repository::init(cluster, &project)?;
        Ok(Self { cluster, project, interface, repository, browser, deployments: RefCell::default() })
    }

    /// Makes `site` the live release, whatever it replaces.
    pub(super) fn arrange(&self, site: &Site) -> Result {
        self.succeed(Reply { number: Some(self.start_arranging(site)?), text: String::new() })
    }

    pub(super) fn start_arranging(&self, site: &Site) -> Result<u64> {
        self.commit(site)?;
        let number = self.deploy_directory(&[EVERY_HARM])?.accepted()?;
        self.deployments.borrow_mut().insert(site.version, number);
        Ok(number)
    }

    pub(super) fn succeed(&self, reply: Reply) -> Result {
        let deployment = self.cluster.await_finished(reply.accepted()?, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        Ok(())
    }

    pub(super) fn await_watched(&self, number: u64) -> Result {
        let is_watched =
            || self.cluster.deployment(number).is_ok_and(|deployment| deployment.phase == "watching");
        wait::until("the watch period", DEPLOY_TIMEOUT, is_watched)
    }

    pub(super) fn deploy(&self, site: &Site, accept: &[&str]) -> Result<Reply> {
        match self.interface {
            Interface::Cli => self.commit(site).and_then(|()| self.deploy_directory(accept)),
            Interface::Git => {
                self.commit(site)?;
                let mut push = self.repository.command(&["push", "--force", "temps", "main"]);
                let output =
                    push.args(accept.iter().map(|name| format!("--push-option=accept={name}"))).output()?;
                self.reply(output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
            }
            Interface::Http => {
                let image = self.image(&self.project, site.version)?;
                let settings = site.settings(&self.project, self.cluster.host_ip());
                let commit = site.is_late.then(|| json!({ "hash": "a".repeat(40), "time": LONG_AGO }));
                self.post(
                    "deployments",
                    &json!({ "image": image, "settings": settings, "commit": commit, "accept": accept }),
                )
            }
            Interface::Dashboard => {
                let page = format!("/deployments/{}", self.deployments.borrow()[site.version]);
                // Every earlier deployment has an older commit, but only the late one is meant to test that.
                let accept = [accept, if site.is_late { &[] } else { &["older-commit"] }].concat();
                self.open(&page)?;
                self.press("form[data-form=Redeploy]:has([value=plain])")?;
                self.confirm(&accept)
            }
        }
    }

    /// Deploys an image without any settings.
    pub(super) fn deploy_image(&self, image: &str, accept: &[&str]) -> Result<Reply> {
        match self.interface {
            Interface::Cli | Interface::Git => self.run(&["deploy", "--image", image], accept),
            Interface::Http => self.post("deployments", &json!({ "image": image, "accept": accept })),
            Interface::Dashboard => {
                let browser = self.open("/deploy")?;
                browser.click(&format!("option[value='{}/production']", self.project))?;
                browser.fill_input("input[name=image]", image)?;
                self.press("form[data-form=DeployImage]")?;
                self.confirm(accept)
            }
        }
    }

    pub(super) fn restart(&self) -> Result<Reply> {
        match self.interface {
            Interface::Cli | Interface::Git => self.run(&["restart"], &[]),
            Interface::Http => self.post("restart", &json!({})),
            Interface::Dashboard => self.press_on_overview("Restart").and_then(|()| self.confirm(&[])),
        }
    }

    pub(super) fn rollback(&self) -> Result<Reply> {
        self.rollback_after(&|| Ok(()))
    }

    /// Rolls back. `meanwhile` runs between the comparison and its confirmation.
    pub(super) fn rollback_after(&self, meanwhile: &dyn Fn() -> Result) -> Result<Reply> {
        match self.interface {
            Interface::Cli | Interface::Git => self.run(&["rollback"], &[]),
            Interface::Http => {
                let comparison: Value =
                    serde_json::from_str(&self.post("rollback/preview", &json!({}))?.text)?;
                meanwhile()?;
                self.post("rollback", &json!({ "seen": comparison["newest_deployment"] }))
            }
            Interface::Dashboard => {
                self.press_on_overview("RollBack")?;
                meanwhile()?;
                self.confirm(&[])
            }
        }
    }

    pub(super) fn stop(&self, accept: &[&str]) -> Result<Reply> {
        match self.interface {
            Interface::Cli | Interface::Git => self.run(&["stop"], accept),
            Interface::Http => self.post("stop", &json!({ "accept": accept })),
            Interface::Dashboard => {
                self.open(&format!("{}/settings", self.overview()))?;
                self.press("form[data-form=StopEnvironment]")?;
                self.confirm(accept)
            }
        }
    }

    pub(super) fn scale_to_zero(&self) -> Result<Reply> {
        match self.interface {
            Interface::Cli | Interface::Git => {
                let output = self.cluster.cli().run(&["scale", "web=0", "-p", &self.project])?;
                self.reply(output.code == 0, output.stdout + &output.stderr)
            }
            Interface::Http => self.post("scale", &json!({ "instances": { "web": 0 } })),
            Interface::Dashboard => {
                let browser = self.open(&self.overview())?;
                browser.click("details:has(> form[data-form=Scale]) > summary")?;
                browser.evaluate("document.getElementsByName('instances.web')[0].value = '0'")?;
                self.press("form[data-form=Scale]")?;
                self.confirm(&[])
            }
        }
    }

    /// Builds an image whose name has no registry behind it.
    pub(super) fn image(&self, project: &str, build: &str) -> Result<String> {
        let name = format!("{}:1/{project}:{build}", self.cluster.host_ip());
        let context = self.cluster.write_app(&App::named(project, build)?)?;
        self.cluster.engine(0)?.build(&name, context.as_ref())?;
        Ok(name)
    }

    pub(super) fn newest_deployment(&self) -> Result<u64> {
        let list = self.cluster.cli().json(&["deployments", "list", "-p", &self.project])?;
        deployment_number(json_list(&list, "deployments").first().unwrap_or(&list))
    }

    fn commit(&self, site: &Site) -> Result {
        if site.is_late {
            self.repository.git(&["reset", "--soft", "HEAD~1"])?;
        }
        self.repository.commit(&site.app(&self.project, self.cluster.host_ip())?, site.version)?;
        if site.is_late {
            let mut amend =
                self.repository.command(&["commit", "-q", "--amend", "--no-edit", "--allow-empty"]);
            check!(
                amend.env("GIT_COMMITTER_DATE", format!("@{LONG_AGO}")).status()?.success(),
                "git has failed"
            );
        }
        Ok(())
    }

    fn deploy_directory(&self, accept: &[&str]) -> Result<Reply> {
        self.run(&["deploy", &self.repository.directory.to_string_lossy()], accept)
    }

    pub(super) fn reply(&self, has_succeeded: bool, text: String) -> Result<Reply> {
        Ok(Reply { number: has_succeeded.then(|| self.newest_deployment()).transpose()?, text })
    }

    pub(super) fn run(&self, command: &[&str], accept: &[&str]) -> Result<Reply> {
        let mut arguments = [command, &["-p", &self.project, "-y"]].concat();
        arguments.extend((command != ["stop"]).then_some("--detach"));
        arguments.extend(accept.iter().flat_map(|name| ["--accept", name]));
        let output = self.cluster.cli().run(&arguments)?;
        check!([0, 6].contains(&output.code), "{output:#?}");
        self.reply(output.code == 0, output.stdout + &output.stderr)
    }

    pub(super) fn post(&self, action: &str, body: &Value) -> Result<Reply> {
        let path = format!("projects/{}/environments/production/{action}", self.project);
        let (status, text) = self.request(Method::POST, &path, body)?;
        check!([200, 202, 409].contains(&status), "{status}: {text}");
        self.reply(status != 409, text)
    }

    /// Returns the status and the body of the HTTP API's response. `path` follows `/api/v1/`.
    pub(super) fn request(&self, method: Method, path: &str, body: &Value) -> Result<(u16, String)> {
        let node = &self.cluster.nodes[0];
        let root = std::fs::read_to_string(node.dir().join("identity/ca.pem"))?;
        let mut client = HttpClient::connect_tls(node.config.listen_addr, "cluster.temps.internal", &root)?;
        let bearer = format!("Bearer {}", self.cluster.cli().token);
        let headers = [("authorization", &*bearer), ("content-type", "application/json")];
        let response = client.send(method, &format!("/api/v1/{path}"), &headers, &body.to_string())?;
        Ok((response.status, response.text()))
    }

    fn browser(&self) -> Result<&Chrome> {
        self.browser.as_ref().ok_or_else(|| TestError::new("this operator has no browser"))
    }

    fn overview(&self) -> String {
        format!("/projects/{}/production", self.project)
    }

    fn open(&self, page: &str) -> Result<&Chrome> {
        let browser = self.browser()?;
        browser.open(&dashboard::url_at(self.cluster, 0, page))?;
        Ok(browser)
    }

    fn press_on_overview(&self, form: &str) -> Result {
        self.open(&self.overview())?;
        self.press(&format!("form[data-form={form}]"))
    }

    /// Submits the form that matches `selector`, and waits for its question.
    fn press(&self, selector: &str) -> Result {
        let browser = self.browser()?;
        browser.navigate(DEPLOY_TIMEOUT, || browser.click(&format!("{selector} button")))?;
        browser.await_text("body", "No, go back")
    }

    /// Confirms the open question, without the browser's own check of the boxes.
    fn confirm(&self, accept: &[&str]) -> Result<Reply> {
        let browser = self.browser()?;
        let shown = browser.text("body")?;
        browser.evaluate(&format!(
            "document.querySelector('#question').noValidate = true;
             for (const box of document.getElementsByName('form:accept')) box.checked = {}.includes(box.value);",
            json!(accept)
        ))?;
        browser.navigate(DEPLOY_TIMEOUT, || browser.click("#question button"))?;
        let is_done = browser.evaluate("return !!document.querySelector('#result.done')")? == true;
        self.reply(is_done, shown + &browser.text("body")?)
    }
}
