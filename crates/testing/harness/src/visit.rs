//! A user of the console in a real browser.

use serde_json::Value;

use super::browser::Browser;
use super::pair::Pair;
use super::service::wait_until;

pub const PASSWORD: &str = "correct horse battery";
/// Every page of a demo's console.
pub const PAGES: [&str; 17] = [
    "/",
    "/volumes",
    "/volumes?view=deleted",
    "/volumes/demo",
    "/volumes/demo?connect=esxi",
    "/hosts",
    "/hosts/access",
    "/hosts/groups",
    "/hosts/reservations",
    "/top",
    "/disks",
    "/nodes",
    "/replication",
    "/events",
    "/alerts",
    "/users",
    "/account",
];

/// Selects a form by its call, and among similar forms by the name and value of one field.
pub type FormOf<'a> = (&'a str, Option<(&'a str, &'a str)>);

pub struct Visit {
    pub browser: Browser,
    pub site: String,
}

impl Visit {
    /// Follows the demo's sign-in link.
    pub fn begin(pair: &Pair) -> Self {
        let link = pair.demo.fact("sign in");
        let site = link.split("/welcome").next().unwrap().to_owned();
        let visit = Self { browser: Browser::start(true), site };
        visit.welcome(&link);
        visit
    }

    /// The node that does not serve this console.
    pub fn other_node(&self) -> &'static str {
        if self.site.contains("127.0.0.1") { "b" } else { "a" }
    }

    pub fn goto(&self, page: &str) {
        self.browser.goto(&format!("{}{page}", self.site));
    }

    /// The load time of a page, from navigation to the load event.
    pub fn load_ms(&self, page: &str) -> f64 {
        self.goto(page);
        let timing = "const [page] = performance.getEntriesByType('navigation'); return page.loadEventEnd - page.startTime;";
        wait_until("the page is there", || self.browser.script(timing).as_f64() > Some(0.0));
        self.browser.script(timing).as_f64().unwrap()
    }

    /// Opens, fills in and submits the first form on `page` that has these fields (or no visible field, if none is
    /// given), and returns the notice.
    pub fn act(&self, page: &str, (call, with): FormOf<'_>, fields: &[(&str, &str)]) -> String {
        self.act_on(page, call, with.as_slice(), fields)
    }

    /// The same for a form that several hidden values identify.
    pub fn act_on(&self, page: &str, call: &str, with: &[(&str, &str)], fields: &[(&str, &str)]) -> String {
        self.goto(page);
        let with: String =
            with.iter().map(|(name, value)| format!("[.//*[@name='{name}'][@value='{value}']]")).collect();
        let with_fields = match fields {
            [] => "[not(.//label)]".to_owned(),
            fields => fields.iter().map(|(name, _)| format!("[.//*[@name='{name}']]")).collect(),
        };
        let action = if call.starts_with('/') { call.to_owned() } else { format!("/act/{call}") };
        let form = format!("//form[@action='{action}']{with}{with_fields}");
        self.browser.find(&form);
        let opener = format!("{form}/parent::dialog/preceding-sibling::button[1]");
        if self.browser.try_find(&opener).is_some() {
            self.browser.click(&opener);
        }
        self.submit(&form, fields)
    }

    /// Fills in and submits the dialog that is open, and returns the notice.
    pub fn answer(&self, fields: &[(&str, &str)]) -> String {
        self.submit("//dialog[@open]/form", fields)
    }

    fn submit(&self, form: &str, fields: &[(&str, &str)]) -> String {
        for (name, value) in fields {
            let field = format!("{form}//*[@name='{name}']");
            if self.browser.try_find(&format!("{form}//select[@name='{name}']")).is_some() {
                self.browser.choose(&field, value);
            } else if *value == "on" {
                self.browser.click(&field);
            } else if name.ends_with("_ms") {
                self.browser.set(&field, value);
            } else {
                self.browser.fill(&field, value);
            }
        }
        self.browser.find(form);
        self.browser.script("document.body.dataset.old = 'yes';");
        self.browser.click(&format!("{form}//button"));
        self.browser.text_of(&self.browser.find("body:not([data-old]) .notice[role]"))
    }

    /// Like [`Self::act`], for an action that must succeed with a notice that contains `said`.
    pub fn done(&self, page: &str, form: FormOf<'_>, fields: &[(&str, &str)], said: &str) {
        let notice = self.act(page, form, fields);
        assert!(
            notice.contains(said) && self.browser.try_find(".notice.good").is_some(),
            "{form:?}: {notice}"
        );
    }

    /// The name of the field that the open dialog marks as invalid.
    pub fn invalid_field(&self) -> Value {
        self.browser.script("return document.querySelector('dialog[open] [aria-invalid]')?.name;")
    }

    pub fn sign_in(&self, name: &str) {
        self.goto("/login");
        self.browser.fill("[name=name]", name);
        self.browser.fill("[name=password]", PASSWORD);
        self.browser.click("main button");
        self.browser.find("nav");
    }

    /// Sets a password by a link.
    pub fn welcome(&self, link: &str) {
        self.browser.goto(link);
        self.browser.fill("[name=password]", PASSWORD);
        self.browser.fill("[name=again]", PASSWORD);
        self.browser.click("main button");
        self.browser.find(".answers");
    }

    /// Checks the page that is shown.
    pub fn check_accessibility(&self) {
        self.browser.find("main");
        // All dialogs are checked too. One that is open also stops the refresh.
        self.browser.script("document.querySelectorAll('dialog').forEach((part) => { part.open = true; });");
        let problems = self.browser.script(ACCESSIBILITY_CHECK);
        assert_eq!(problems, Value::Array(vec![]), "{}: {problems:#}", self.browser.url());
    }

    /// Checks every page in English on a light desktop and in French on a dark phone, with screenshots on request.
    pub fn check_all_pages(&self, occasion: &str) {
        let address =
            |page: &str, code| format!("{page}{}lang={code}", if page.contains('?') { '&' } else { '?' });
        let name = |page: &str| format!("{occasion}{}", page.replace(['/', '?', '='], "-"));
        self.browser.emulate_phone(360, 800);
        self.browser.prefer("dark");
        for page in PAGES {
            self.goto(&address(page, "fr"));
            let overflow =
                "return document.documentElement.scrollWidth - document.documentElement.clientWidth;";
            assert_eq!(self.browser.script(overflow), 0, "{page} is too wide for a phone");
            assert_eq!(self.browser.text_of(&self.browser.find(".corner form button")), "Se déconnecter");
            self.browser.keep_screenshot(&format!("phone-{}", name(page)));
            self.check_accessibility();
        }
        self.browser.end_phone_emulation();
        self.browser.prefer("light");
        for page in PAGES {
            self.goto(&address(page, "en"));
            self.browser.keep_screenshot(&name(page));
            self.check_accessibility();
        }
    }
}

/// A script that returns the accessibility problems of the current page.
pub const ACCESSIBILITY_CHECK: &str = include_str!("accessibility.js");
