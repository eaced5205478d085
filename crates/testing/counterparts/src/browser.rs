//! A minimal WebDriver client (W3C Recommendation, JSON over HTTP) for headless Chromium and Debian's chromedriver.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::http::Http;

/// Timeout for loading a page.
const LIMIT: Duration = Duration::from_secs(30);
/// Key of an element's identity (WebDriver section 12.1).
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A browser with one window.
pub struct Browser {
    driver: Child,
    port: u16,
    session: String,
    _profile: tempfile::TempDir,
}

/// An element of the page.
#[derive(Clone, Debug)]
pub struct Element(String);

impl Browser {
    /// Starts a browser, with or without JavaScript.
    pub fn start(has_scripts: bool) -> Self {
        let port = super::ports::free_port();
        let profile = tempfile::tempdir().unwrap();
        // It dies with the test, and the browser with it.
        let driver = Command::new("setpriv")
            .args(["--pdeathsig", "TERM", "chromedriver", &format!("--port={port}"), "--log-level=SEVERE"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| {
                panic!("chromedriver cannot be started ({error}): scripts/prerequisites.sh test")
            });
        let mut browser = Self { driver, port, session: String::new(), _profile: profile };
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(began.elapsed() < LIMIT, "chromedriver does not listen: scripts/prerequisites.sh test");
            std::thread::sleep(Duration::from_millis(20));
        }
        let mut arguments = vec![
            "--headless=new".to_owned(),
            // The tests may run in a container without a large /dev/shm.
            "--disable-dev-shm-usage".to_owned(),
            "--window-size=1200,900".to_owned(),
            "--lang=en".to_owned(),
        ];
        arguments.push(format!("--user-data-dir={}", browser._profile.path().display()));
        // As root Chromium starts only without its sandbox.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox".to_owned());
        }
        let setting = if has_scripts { 1 } else { 2 };
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            "acceptInsecureCerts": true,
            "goog:chromeOptions": {
                "binary": "/usr/bin/chromium",
                "args": arguments,
                "prefs": { "profile.managed_default_content_settings.javascript": setting },
            },
        } } });
        browser.session = browser.ask("POST", "/session", &wanted)["sessionId"].as_str().unwrap().to_owned();
        browser
    }

    pub fn goto(&self, url: &str) {
        self.command("POST", "/url", &json!({ "url": url }));
    }

    pub fn url(&self) -> String {
        self.command("GET", "/url", &Value::Null).as_str().unwrap().to_owned()
    }

    pub fn title(&self) -> String {
        self.command("GET", "/title", &Value::Null).as_str().unwrap().to_owned()
    }

    /// The text that is shown.
    pub fn text(&self) -> String {
        self.text_of(&self.find("body"))
    }

    /// Finds an element by CSS selector, or by XPath if the argument starts with a slash.
    pub fn try_find(&self, css: &str) -> Option<Element> {
        let using = if css.starts_with('/') { "xpath" } else { "css selector" };
        let found = self.command("POST", "/elements", &json!({ "using": using, "value": css }));
        found[0][ELEMENT].as_str().map(|id| Element(id.to_owned()))
    }

    /// Waits for an element.
    pub fn find(&self, css: &str) -> Element {
        let began = Instant::now();
        loop {
            if let Some(element) = self.try_find(css) {
                return element;
            }
            assert!(began.elapsed() < LIMIT, "no {css} at {}:\n{}", self.url(), self.source());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn text_of(&self, element: &Element) -> String {
        let path = format!("/element/{}/text", element.0);
        self.command("GET", &path, &Value::Null).as_str().unwrap().to_owned()
    }

    pub fn click(&self, css: &str) {
        let element = self.find(css);
        self.command("POST", &format!("/element/{}/click", element.0), &json!({}));
    }

    /// Replaces the text of the field that `css` selects.
    pub fn fill(&self, css: &str, text: &str) {
        let element = self.find(css);
        self.command("POST", &format!("/element/{}/clear", element.0), &json!({}));
        self.command("POST", &format!("/element/{}/value", element.0), &json!({ "text": text }));
    }

    /// Sets a field's value directly. Typing a time would depend on the browser's locale.
    pub fn set(&self, css: &str, value: &str) {
        let field = self.find(css);
        let arguments = json!([{ ELEMENT: field.0 }, value]);
        let script = "arguments[0].value = arguments[1];";
        self.command("POST", "/execute/sync", &json!({ "script": script, "args": arguments }));
    }

    /// Chooses a value of a list.
    pub fn choose(&self, css: &str, value: &str) {
        match css.starts_with('/') {
            true => self.click(&format!("{css}/option[@value='{value}']")),
            false => self.click(&format!("{css} option[value={value:?}]")),
        }
    }

    /// Presses keys, wherever the focus is.
    pub fn press(&self, keys: &str) {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|key| {
                let key = key.to_string();
                [json!({ "type": "keyDown", "value": key }), json!({ "type": "keyUp", "value": key })]
            })
            .collect();
        let keyboard = json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": actions }] });
        self.command("POST", "/actions", &keyboard);
    }

    pub fn script(&self, script: &str) -> Value {
        self.command("POST", "/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Emulates a phone of this size, because a window cannot be that narrow.
    pub fn emulate_phone(&self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": true });
        self.devtools("Emulation.setDeviceMetricsOverride", &size);
    }

    pub fn end_phone_emulation(&self) {
        self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
    }

    /// Makes the browser prefer the dark or the light theme.
    pub fn prefer(&self, theme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": theme }] });
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    pub fn set_time_zone(&self, zone: &str) {
        self.devtools("Emulation.setTimezoneOverride", &json!({ "timezoneId": zone }));
    }

    /// Moves the pointer to the middle of an element.
    pub fn point_at(&self, css: &str) {
        let to = json!({ "type": "pointerMove", "origin": { ELEMENT: self.find(css).0 }, "x": 0, "y": 0 });
        self.command(
            "POST",
            "/actions",
            &json!({ "actions": [{ "type": "pointer", "id": "mouse", "actions": [to] }] }),
        );
    }

    /// Sends a Chrome DevTools Protocol command through chromedriver.
    fn devtools(&self, command: &str, parameters: &Value) {
        self.command("POST", "/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }));
    }

    /// Saves a screenshot in `target/screenshots`, if `SCREENSHOTS` is set.
    pub fn keep_screenshot(&self, name: &str) {
        use base64::Engine;
        if std::env::var_os("SCREENSHOTS").is_none() {
            return;
        }
        let encoded = self.command("GET", "/screenshot", &Value::Null);
        let picture = base64::engine::general_purpose::STANDARD.decode(encoded.as_str().unwrap()).unwrap();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/screenshots");
        std::fs::create_dir_all(&folder).unwrap();
        let path: PathBuf = folder.join(format!("{name}.png"));
        std::fs::write(path, picture).unwrap();
    }

    pub fn source(&self) -> String {
        self.command("GET", "/source", &Value::Null).as_str().unwrap_or_default().to_owned()
    }

    fn command(&self, method: &str, path: &str, body: &Value) -> Value {
        self.ask(method, &format!("/session/{}{path}", self.session), body)
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let driver = Http::plain(([127, 0, 0, 1], self.port), 2 * LIMIT);
        let answer = driver.send(method, path, &[("Content-Type", "application/json")], body.clone());
        let answer = answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let answer: Value = serde_json::from_str(&answer.body).unwrap();
        let value = answer["value"].clone();
        assert!(value.get("error").is_none(), "{method} {path} {body}: {}", value["message"]);
        value
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if !self.session.is_empty() && !std::thread::panicking() {
            self.ask("DELETE", &format!("/session/{}", self.session), &Value::Null);
        }
        // SIGTERM, so that chromedriver also closes the browser.
        let _ = Command::new("kill").args(["-TERM", &self.driver.id().to_string()]).status();
        let _ = self.driver.wait();
    }
}
