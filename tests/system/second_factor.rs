//! One-time codes at the consoles of a pair, and the downloads behind them.

use crate::support::pair::Pair;
use crate::support::service::wait_until;

#[test]
fn a_second_factor_is_needed_on_both_nodes_and_each_code_works_once() {
    let pair = Pair::start();
    let (password, file) = ("correct horse battery", pair.dir.join("password"));
    std::fs::write(&file, password).unwrap();
    pair.list(
        "a",
        &["user", "add", "anne", "--role", "administrator", "--password-file", file.to_str().unwrap()],
    );
    let (mut web, mut earlier) = (pair.console("a"), pair.console("a"));
    web.sign_in("anne", password);
    earlier.sign_in("anne", password);
    let secret = crate::support::web::value_after(&web.get("/account").body, "id=\"totp-secret\">");
    let secret = totp_rs::Secret::try_from_base32(secret.split('<').next().unwrap()).unwrap();
    let totp = totp_rs::Builder::new().with_secret(secret).build().unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let [first, second] = [now, now + 30].map(|time| totp.generate(time).to_string());
    let key = web.form_key("/account");
    web.post(
        "/account/second-factor",
        &[("form_key", &key), ("back", "/account"), ("present", password), ("code", &first)],
    );
    assert_eq!((web.get("/api/v1/users").status, earlier.get("/api/v1/users").status), (200, 401));
    wait_until("it is audited", || {
        !pair.list("a", &["event", "list", "--kind", "audit", "second-factor", "anne", "done"]).is_empty()
    });
    wait_until("b knows it", || {
        pair.list("b", &["user", "list"]).iter().any(|user| user["second_factor"] == true)
    });
    let sign_in = |node, code: &str| {
        pair.console(node).post("/login", &[("name", "anne"), ("password", password), ("code", code)]).status
    };
    assert_eq!(
        [sign_in("b", &first), sign_in("b", ""), sign_in("b", &second), sign_in("a", &second)],
        [403, 403, 303, 403]
    );

    for (what, magic) in [("backup", "{"), ("support", "\x1f")] {
        let file = web.post(&format!("/download/{what}"), &[("form_key", &key), ("back", "/nodes")]);
        assert!(
            file.head.contains("attachment") && file.body.starts_with(magic),
            "{what}: {}",
            web.notice("/nodes")
        );
        assert_eq!(web.post(&format!("/download/{what}"), &[]).status, 403);
    }
    pair.list("a", &["user", "reset-totp", "anne"]);
    assert_eq!(sign_in("a", ""), 303);
    pair.demo.interrupt();
}
