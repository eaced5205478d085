//! The setup wizard in a real browser: `gemel setup` on two nodes and a witness, from blank machines to an administrator
//! who is signed in. The test starts the services in place of systemd. `SCREENSHOTS=1` fills target/screenshots.

use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, Stdio};

use serde_json::Value;

use crate::support::browser::Browser;
use crate::support::service::wait_until;
use crate::support::site;
use crate::support::site::Site;

const PASSWORD: &str = "correct horse battery";

/// `gemel setup` on a machine.
struct Wizard {
    process: Child,
    /// Its standard error, kept open while it runs, like a terminal.
    _printed: BufReader<ChildStderr>,
    link: String,
    /// A file that is created when the service should be started.
    wanted: PathBuf,
}

impl Wizard {
    fn start(site: &Site, machine: &str) -> Self {
        let wanted = site.folder.path().join(format!("start-{machine}"));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", env!("CARGO_BIN_EXE_gemel"), "setup"]);
        command.args(["--listen", &format!("{}:3264", site.address(machine))]);
        command.arg("--start").arg(format!("touch {}", wanted.display()));
        match machine {
            "w" => command.arg("--dir").arg(site.dir("w")),
            _ => command.args(site.local_options(machine)),
        };
        let mut process = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut printed = BufReader::new(process.stderr.take().unwrap());
        let mut lines = printed.by_ref().lines().map(|line| line.unwrap().trim().to_owned());
        let link = lines.find(|line| line.starts_with("https://")).unwrap();
        Self { process, _printed: printed, link, wanted }
    }

    fn address(&self) -> &str {
        self.link.split("?code=").next().unwrap()
    }

    fn ends_by_itself(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some_and(|status| status.success())
    }
}

impl Drop for Wizard {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn wait_for_text(browser: &Browser, text: &str) {
    wait_until(text, || browser.source().contains(text));
}

fn confirm(browser: &Browser, action: &str, name: &str) {
    browser.fill(&format!("form[action='{action}'] [name=confirm]"), name);
    browser.click(&format!("form[action='{action}']:has([name=confirm]) button"));
}

fn check_accessibility(browser: &Browser) {
    browser.script("document.querySelectorAll('details').forEach((part) => { part.open = true; });");
    let problems = browser.script(crate::support::visit::ACCESSIBILITY_CHECK);
    assert_eq!(problems, Value::Array(vec![]), "{}: {problems:#}", browser.url());
}

#[test]
fn three_machines_are_set_up_in_a_browser() {
    let mut site = Site::new();
    let browser = Browser::start(true);
    let mut first = Wizard::start(&site, "a");

    // Without the link, access is denied.
    browser.goto(first.address());
    assert!(browser.text().contains("open the link that"), "{}", browser.text());
    browser.goto(&first.link);
    browser.find("[name=cluster]");
    assert!(!browser.url().contains("code"), "the code is still in the URL: {}", browser.url());
    check_accessibility(&browser);
    browser.click("header a[lang=fr]");
    browser.find("html[lang=fr]");
    assert_eq!(browser.text_of(&browser.find("h1")), "Installer cette machine");
    browser.click("header a[lang=en]");
    browser.find("html[lang=en]");

    // An invalid field is reported, and the entered values are kept.
    browser.goto(first.address());
    let pair = "//form[input[@name='kind'][@value='pair']]";
    let field = |name: &str| format!("{pair}//input[@name='{name}']");
    browser.fill(&field("cluster"), "site");
    browser.fill(&field("peer_address"), "b.example");
    browser.fill(&field("witness_address"), &site.address("w"));
    browser.fill(&field("peer_room"), site::ROOM_OF_B);
    browser.click(&format!("{pair}//button"));
    wait_for_text(&browser, "is not an IP address");
    assert!(browser.source().contains("value=\"site\""), "{}", browser.source());
    browser.fill(&field("peer_address"), &site.address("b"));
    browser.click(&format!("{pair}//button"));
    wait_for_text(&browser, "select the disks for the pool");
    for number in 1..=3 {
        browser.click(&format!("{pair}//fieldset/label[{number}]/input"));
    }
    browser.keep_screenshot("setup-1-wish");
    browser.click(&format!("{pair}//button"));
    wait_for_text(&browser, "Review the settings");
    check_accessibility(&browser);
    browser.keep_screenshot("setup-2-review");
    confirm(&browser, "/go", "b");
    wait_for_text(&browser, "The name does not match");
    assert!(!site.file("a", "gemeld.toml").exists(), "nothing was done");
    browser.click(&format!("{pair}//button"));
    confirm(&browser, "/go", "a");
    wait_until("the first service should start", || first.wanted.exists());
    site.start("a");
    wait_for_text(&browser, "Set up the other machines");
    browser.keep_screenshot("setup-3-tokens");
    let token = |name: &str| browser.text_of(&browser.find(&format!("#token-{name}")));
    let tokens = [token("b"), token("w")];

    // The second node has a used disk, which is formatted only after confirmation.
    let mut second = Wizard::start(&site, "b");
    let used = site.folder.path().join("disks-b/disk-1");
    let disk = std::fs::File::options().write(true).open(used).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&disk, b"somebody's data", 0).unwrap();
    let third = Wizard::start(&site, "w");
    let others = Browser::start(false);
    let join = "//form[input[@name='kind'][@value='join']]";
    for (guide, token, disks) in [(&second, &tokens[0], 3), (&third, &tokens[1], 0)] {
        others.goto(&guide.link);
        others.click(&format!("{join}/ancestor::details/summary"));
        others.fill(&format!("{join}//input[@name='token']"), token);
        for number in 1..=disks {
            others.click(&format!("{join}//fieldset/label[{number}]/input"));
        }
        others.click(&format!("{join}//button"));
        confirm(&others, "/go", if disks == 3 { "b" } else { "w" });
        if disks == 3 {
            wait_for_text(&others, "Erase the disks");
            assert!(!guide.wanted.exists());
            others.keep_screenshot("setup-4-used-disk");
            confirm(&others, "/again", "a");
            wait_for_text(&others, "The name does not match");
            assert!(!guide.wanted.exists(), "another name confirms nothing");
            confirm(&others, "/again", "b");
        }
        wait_until("the service should start", || guide.wanted.exists());
    }
    // A witness has nothing to wait for.
    wait_for_text(&others, "Setup is complete");
    site.start("b");
    site.start("w");

    wait_for_text(&browser, "First console user");
    browser.fill("[name=user]", "anne");
    browser.click("form[action='/user'] button");
    wait_for_text(&browser, "Set a password and open the console");
    browser.keep_screenshot("setup-5-over");
    browser.click("#console");
    browser.fill("[name=password]", PASSWORD);
    browser.fill("[name=again]", PASSWORD);
    browser.click("main button");
    browser.find(".answers");
    assert!(browser.text().contains("site"), "{}", browser.text());
    assert!(browser.source().contains(site::ROOM_OF_B), "{}", browser.source());
    wait_until("the first wizard exits", || first.ends_by_itself());

    others.goto(second.address());
    others.find("main");
    wait_for_text(&others, "Setup is complete");
    wait_until("the second wizard exits", || second.ends_by_itself());
    site.wait_until_all_vote();

    // A machine that has been set up is not set up again.
    let again = Wizard::start(&site, "b");
    others.goto(&again.link);
    others.click(&format!("{join}/ancestor::details/summary"));
    others.fill(&format!("{join}//input[@name='token']"), &tokens[0]);
    (1..=3).for_each(|number| others.click(&format!("{join}//fieldset/label[{number}]/input")));
    others.click(&format!("{join}//button"));
    confirm(&others, "/go", "b");
    wait_for_text(&others, "this machine is already a cluster member");
    drop(again);
    let status = site.gemel("b", &["status"]).status.code();
    assert_eq!(status, Some(0));
}
