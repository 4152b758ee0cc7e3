//! Drives a headless Chromium (Debian's package) over WebDriver.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::wd::{Capabilities, WebDriverCompatibleCommand, WindowHandle};
use fantoccini::{Client, ClientBuilder, Locator};
use http::Method;
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::runtime::{self, Runtime};
use url::{ParseError, Url};

use crate::cluster::node::free_addresses;
use crate::error::{Context, Result, TestError};
use crate::machine::{self, IsolatedNetwork};
use crate::wait;

/// Browser startup timeout, long enough for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for expected content to appear on a page.
const RENDER_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A browser with one window, closed on drop.
#[derive(Debug)]
pub struct Chrome {
    runtime: Runtime,
    client: Client,
    _driver: Driver,
    /// A private network namespace, if one can be created. The browser aborts all loads when the network
    /// changes, which happens whenever a container starts on this machine.
    _network: Option<IsolatedNetwork>,
}

/// The emulated window size and color scheme.
#[derive(Clone, Copy, Debug)]
pub struct Viewport {
    /// Window width in CSS pixels.
    pub width: u32,
    /// Whether the dark color scheme is preferred.
    pub dark: bool,
}

/// A chromedriver extension command: its path and JSON body.
#[derive(Debug)]
struct ExtensionCommand(&'static str, Value);

impl WebDriverCompatibleCommand for ExtensionCommand {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> std::result::Result<Url, ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.0))
    }

    fn method_and_body(&self, _: &Url) -> (Method, Option<String>) {
        (Method::POST, Some(self.1.to_string()))
    }
}

impl Chrome {
    /// Starts a browser that accepts any certificate and can reach `nodes`. Its profile is stored under
    /// `parent`.
    ///
    /// # Errors
    /// Fails if the browser is not installed or does not start.
    pub fn start(parent: &Path, nodes: impl IntoIterator<Item = SocketAddr>) -> Result<Self> {
        Self::start_with(parent, nodes, &[])
    }

    /// Like [`Chrome::start`], with extra command-line flags.
    ///
    /// # Errors
    /// Fails if the browser is not installed or does not start.
    pub fn start_with(
        parent: &Path,
        nodes: impl IntoIterator<Item = SocketAddr>,
        flags: &[&str],
    ) -> Result<Self> {
        let program = machine::find_program("chromedriver").ok_or_else(|| {
            TestError::new("chromedriver is not installed (Debian's package chromium-driver)")
        })?;
        let network = IsolatedNetwork::new().ok();
        let mut runtime_builder = runtime::Builder::new_multi_thread();
        let mut command = Command::new(&program);
        if let Some(network) = &network {
            nodes.into_iter().try_for_each(|node| network.forward(node))?;
            let enter_namespace = network.enter_namespace_fn()?;
            // Runtime threads must enter the namespace to reach the driver.
            runtime_builder.on_thread_start(move || drop(enter_namespace()));
            command = network.command(&program);
        }
        let runtime = runtime_builder.worker_threads(1).enable_all().build()?;
        let [address] = free_addresses()?;
        let log = File::create(parent.join("chromedriver.log"))?;
        command.arg(format!("--port={}", address.port()));
        let spawn_result = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let driver = Driver(spawn_result.context("chromedriver")?);
        wait::until("chromedriver to listen", START_TIMEOUT, || {
            runtime.block_on(async {
                tokio::spawn(TcpStream::connect(address)).await.is_ok_and(|result| result.is_ok())
            })
        })?;
        let profile_dir = parent.join("chromium");
        fs::create_dir_all(&profile_dir)?;
        // The sandbox is unavailable inside a container. The browser only opens our own pages.
        let mut arguments = vec![
            "--headless=new".to_owned(),
            "--no-sandbox".to_owned(),
            "--disable-gpu".to_owned(),
            "--disable-dev-shm-usage".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--hide-scrollbars".to_owned(),
            format!("--user-data-dir={}", profile_dir.display()),
        ];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let capabilities = json!({
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL" },
        });
        let capabilities: Capabilities = capabilities.as_object().cloned().unwrap_or_default();
        let client = runtime.block_on(async {
            let (mut builder, driver_url) =
                (ClientBuilder::new(HttpConnector::new()), format!("http://{address}"));
            tokio::time::timeout(START_TIMEOUT, builder.capabilities(capabilities).connect(&driver_url)).await
        });
        let client = client.context("chromium")?.context("chromium")?;
        Ok(Self { runtime, client, _driver: driver, _network: network })
    }

    /// Navigates to `url` and waits for the page to load.
    ///
    /// # Errors
    /// Fails if the page does not load.
    pub fn open(&self, url: &str) -> Result {
        // Chromium aborts a navigation when a network interface appears, which other tests cause.
        let was_aborted = "return location.protocol == 'chrome-error:' \
                           && document.body.textContent.includes('ERR_NETWORK_CHANGED')";
        for _ in 0..10 {
            self.runtime.block_on(self.client.goto(url)).context(url)?;
            if self.evaluate(was_aborted)? != true {
                break;
            }
        }
        Ok(())
    }

    /// Opens a tab with caching disabled and switches to it.
    ///
    /// # Errors
    /// Fails if the browser rejects the command.
    pub fn new_tab(&self) -> Result<WindowHandle> {
        let tab = self.runtime.block_on(self.client.new_window(true))?.handle;
        self.switch_to(&tab)?;
        self.devtools_command("Network.enable", json!({}))?;
        self.devtools_command("Network.setCacheDisabled", json!({ "cacheDisabled": true }))?;
        Ok(tab)
    }

    /// Directs all further commands to `tab`.
    ///
    /// # Errors
    /// Fails if the tab is closed.
    pub fn switch_to(&self, tab: &WindowHandle) -> Result {
        Ok(self.runtime.block_on(self.client.switch_to_window(tab.clone()))?)
    }

    /// Sets the `User-Agent` header of the current tab.
    ///
    /// # Errors
    /// Fails if the browser rejects the command.
    pub fn set_user_agent(&self, agent: &str) -> Result {
        self.devtools_command("Network.setUserAgentOverride", json!({ "userAgent": agent })).map(drop)
    }

    /// Returns the current URL.
    ///
    /// # Errors
    /// Fails if the browser does not respond.
    pub fn url(&self) -> Result<Url> {
        Ok(self.runtime.block_on(self.client.current_url())?)
    }

    /// Returns the visible text of the first element that matches `selector`.
    ///
    /// # Errors
    /// Fails if no element matches.
    pub fn text(&self, selector: &str) -> Result<String> {
        self.with_element(selector, async |element| element.text().await)
    }

    /// Waits until the visible text of an element contains `expected`.
    ///
    /// # Errors
    /// Fails if the text does not appear in time.
    pub fn await_text(&self, selector: &str, expected: &str) -> Result {
        let mut last_text = String::new();
        let result = wait::until(&format!("{expected:?} in {selector}"), RENDER_TIMEOUT, || {
            last_text = self.text(selector).unwrap_or_else(|error| error.to_string());
            last_text.contains(expected)
        });
        result.context(format!("actual text: {last_text}"))
    }

    /// Types `text` into an empty field.
    ///
    /// # Errors
    /// Fails if no element matches.
    pub fn fill_input(&self, selector: &str, text: &str) -> Result {
        self.with_element(selector, async |element| element.send_keys(text).await)
    }

    /// Clicks the first element that matches `selector`.
    ///
    /// # Errors
    /// Fails if no element matches.
    pub fn click(&self, selector: &str) -> Result {
        self.with_element(selector, async |element| element.click().await)
    }

    /// Acts on the first element that matches `selector`. If a live update replaces the element after it was
    /// found, nothing has reached the page, and the action goes to the replacement.
    fn with_element<T>(
        &self,
        selector: &str,
        action: impl AsyncFn(Element) -> std::result::Result<T, CmdError>,
    ) -> Result<T> {
        self.runtime.block_on(async {
            loop {
                match action(self.client.find(Locator::Css(selector)).await.context(selector)?).await {
                    Err(error) if error.is_stale_element_reference() => {}
                    result => return Ok(result?),
                }
            }
        })
    }

    /// Inserts `text` into the focused field at once.
    ///
    /// # Errors
    /// Fails if the browser rejects the command.
    pub fn paste(&self, text: &str) -> Result {
        self.devtools_command("Input.insertText", json!({ "text": text })).map(drop)
    }

    /// Runs `action`, and waits until the page that it leads to has loaded.
    ///
    /// # Errors
    /// Fails if the action does, or if no new page loads in time.
    pub fn navigate(&self, timeout: Duration, action: impl FnOnce() -> Result) -> Result {
        self.evaluate("window.isOld = true")?;
        action()?;
        let is_loaded = "return !window.isOld && document.readyState == 'complete'";
        wait::until("the next page", timeout, || self.evaluate(is_loaded).is_ok_and(|value| value == true))
    }

    /// Clicks the button of a form, confirms the question that follows, and waits for the result.
    ///
    /// # Errors
    /// Fails if no element matches or the form does not ask.
    pub fn click_and_confirm(&self, selector: &str) -> Result {
        self.navigate(RENDER_TIMEOUT, || self.click(selector))?;
        self.navigate(RENDER_TIMEOUT, || self.click("#question button")).context(selector)
    }

    /// Runs a script in the page and returns its result.
    ///
    /// # Errors
    /// Fails if the script throws.
    pub fn evaluate(&self, script: &str) -> Result<Value> {
        Ok(self.runtime.block_on(self.client.execute(script, Vec::new()))?)
    }

    /// Returns the cookies for the current page in the DevTools format.
    ///
    /// # Errors
    /// Fails if the browser does not respond.
    pub fn cookies(&self) -> Result<Vec<Value>> {
        let response = self.devtools_command("Network.getCookies", json!({}))?;
        Ok(response["cookies"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the console errors since the last call, such as script failures and policy violations.
    ///
    /// # Errors
    /// Fails if the browser does not respond.
    pub fn console_errors(&self) -> Result<Vec<String>> {
        let response = self.extension_command("se/log", json!({ "type": "browser" }))?;
        let lines = response.as_array().cloned().unwrap_or_default();
        let severe_lines = lines.iter().filter(|line| line["level"] == "SEVERE");
        Ok(severe_lines.map(|line| line["message"].as_str().unwrap_or_default().to_owned()).collect())
    }

    /// Blocks requests whose URL matches one of `patterns`. An empty list unblocks all.
    ///
    /// # Errors
    /// Fails if the browser rejects the command.
    pub fn block_urls(&self, patterns: &[&str]) -> Result {
        self.devtools_command("Network.enable", json!({}))?;
        self.devtools_command("Network.setBlockedURLs", json!({ "urls": patterns })).map(drop)
    }

    /// Sets the window width and color scheme for all following pages.
    ///
    /// # Errors
    /// Fails if the browser rejects the command.
    pub fn set_viewport(&self, viewport: Viewport) -> Result {
        let color_scheme = if viewport.dark { "dark" } else { "light" };
        let media_features = json!([{ "name": "prefers-color-scheme", "value": color_scheme }]);
        self.devtools_command("Emulation.setEmulatedMedia", json!({ "features": media_features }))?;
        self.resize(viewport.width, 800)
    }

    /// Sets the time zone of all following pages, such as `Asia/Tokyo`.
    ///
    /// # Errors
    /// Fails if the browser does not know the zone.
    pub fn set_time_zone(&self, zone: &str) -> Result {
        self.devtools_command("Emulation.setTimezoneOverride", json!({ "timezoneId": zone })).map(drop)
    }

    fn resize(&self, width: u32, height: u64) -> Result {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools_command("Emulation.setDeviceMetricsOverride", size).map(drop)
    }

    /// Takes a full-page screenshot as PNG.
    ///
    /// # Errors
    /// Fails if the browser returns no image.
    pub fn screenshot(&self, viewport: Viewport) -> Result<Vec<u8>> {
        self.set_viewport(viewport)?;
        let height = self.evaluate("return document.documentElement.scrollHeight")?.as_u64().unwrap_or(800);
        self.resize(viewport.width, height.clamp(600, 6_000))?;
        let response = self.devtools_command("Page.captureScreenshot", json!({ "format": "png" }))?;
        let data =
            response["data"].as_str().ok_or_else(|| TestError::new("the browser returned no screenshot"))?;
        BASE64_STANDARD.decode(data).context("decoding the screenshot")
    }

    /// Fails if a table of the current page does not fit its container at the current window width.
    ///
    /// # Errors
    /// Names the tables that are cut off.
    pub fn check_tables_fit(&self) -> Result {
        let clipped = self.evaluate(
            "return [...document.querySelectorAll('table')]
                .filter(table => table.scrollWidth > table.clientWidth + 1
                    || table.getBoundingClientRect().right > table.parentElement.getBoundingClientRect().right + 1)
                .map(table => table.innerText.slice(0, 80))",
        )?;
        crate::check!(clipped == json!([]), "tables of {} are cut off: {clipped}", self.url()?);
        Ok(())
    }

    fn devtools_command(&self, name: &str, parameters: Value) -> Result<Value> {
        self.extension_command("goog/cdp/execute", json!({ "cmd": name, "params": parameters }))
    }

    fn extension_command(&self, path: &'static str, body: Value) -> Result<Value> {
        self.runtime.block_on(self.client.issue_cmd(ExtensionCommand(path, body))).context(path)
    }
}

impl Drop for Chrome {
    fn drop(&mut self) {
        // Closing the session exits the browser, which leaves only the driver to kill.
        let client = self.client.clone();
        drop(self.runtime.block_on(async { tokio::time::timeout(CLOSE_TIMEOUT, client.close()).await }));
    }
}

/// The chromedriver process, killed on drop.
#[derive(Debug)]
struct Driver(Child);

impl Drop for Driver {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
