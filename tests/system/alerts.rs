//! Alerts from real nodes to a real mail server and a webhook: test messages, raised and resolved alerts with their
//! causes, severity filters, and an unreachable node.

use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use crate::support::mail_server::{MailServer, PASSWORD as MAIL_PASSWORD};
use crate::support::pair::Pair;
use crate::support::service;
use crate::support::service::{LIMIT, Service, wait_until};
use crate::support::webhook::{Webhook, wait_for};

#[test]
fn mail_and_webhooks_are_delivered_or_the_error_is_shown() {
    let place = tempfile::tempdir().unwrap();
    let mail = MailServer::start(place.path());
    let webhook = Webhook::start();
    let node = mail.node("");
    assert!(mail.add_to(&node, "localhost", MAIL_PASSWORD, &[]).contains("gemel alert test mail"));
    assert!(node.succeed(&["alert", "test"]).contains("delivered"));
    let mails = mail.mails();
    for part in ["Subject: [gemel test] test message", "one@example.org, two@example.org", "node a"] {
        assert!(mails.contains(part), "{part} in {mails}");
    }
    mail.add_to(&node, "localhost", MAIL_PASSWORD, &["--to", "unknown@example.org,deferred@example.org"]);
    let text = String::from_utf8(node.gemel(&["alert", "test"]).stdout).unwrap();
    assert!(text.contains("refuses unknown@example.org, deferred@example.org, and only"), "{text}");
    assert_eq!(
        mail.mails().matches("Delivered to one@example.org two@example.org\n").count(),
        2,
        "the two other addresses get the second mail too"
    );
    // A name that its certificate does not have, and a wrong password.
    for (host, password, reason) in
        [("127.0.0.1", MAIL_PASSWORD, "FAILED: mail server 127.0.0.1"), ("localhost", "a guess", "(535)")]
    {
        mail.add_to(&node, host, password, &["--name", "mail"]);
        let output = node.gemel(&["alert", "test", "mail"]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(65), "{text}");
        assert!(text.contains(reason), "{text}");
    }
    node.succeed(&["alert", "remove", "mail"]);

    let token = place.path().join("token");
    std::fs::write(&token, "a token\n").unwrap();
    let token = token.display().to_string();
    node.succeed(&[
        "alert",
        "add",
        "webhook",
        "--url",
        &webhook.url,
        "--token-file",
        &token,
        "--name",
        "pager",
    ]);
    node.succeed(&["alert", "test", "pager"]);
    let (head, body) = webhook.posted.lock().unwrap()[0].clone();
    assert!(head.to_ascii_lowercase().contains("authorization: bearer a token"), "{head}");
    assert_eq!((body["cluster"].as_str(), body["severity"].as_str()), (Some("test"), Some("info")));
    webhook.status.store(500, Ordering::Relaxed);
    let output = node.gemel(&["alert", "test"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.code() == Some(65) && text.contains("returned HTTP status 500"), "{text}");
    let listed = &node.json(&["alert", "list"])[0];
    let host = webhook.url.strip_suffix("/alerts").unwrap();
    assert_eq!((&listed["name"], &listed["webhook"]["url"]), (&"pager".into(), &host.into()));
    assert!(!listed.to_string().contains("a token"), "{listed}");

    for (arguments, reason) in [
        (&["alert", "remove", "mail"][..], "alert recipient mail does not exist"),
        (&["alert", "test", "mail"], "alert recipient mail does not exist"),
        (&["alert", "add", "webhook", "--url", "ftp://x"], "http:// or https://"),
        (&["alert", "add", "webhook", "--url", "http://x", "--summary", "7"], "HH:MM"),
    ] {
        let (code, said) = node.refuse(arguments);
        assert!(code >= 64 && said.contains(reason), "{said}");
    }
}

/// Adds a webhook that the test answers itself.
fn add_manual_webhook(node: &Service) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    node.succeed(&[
        "alert",
        "add",
        "webhook",
        "--url",
        &format!("http://{}/", listener.local_addr().unwrap()),
    ]);
    listener
}

#[test]
fn a_webhook_that_keeps_its_connection_open_has_delivered() {
    let node = Service::serving();
    let listener = add_manual_webhook(&node);
    let mut test = node.gemel_command(&["alert", "test"]).spawn().unwrap();
    let (mut stream, _) = listener.accept().unwrap();
    stream.read_exact(&mut [0; 4]).unwrap();
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    assert!(test.wait().unwrap().success());
}

#[test]
fn a_call_whose_client_has_gone_is_audited() {
    let node = Service::serving();
    let listener = add_manual_webhook(&node);
    let mut test = node.gemel_command(&["alert", "test"]).spawn().unwrap();
    let _unanswered = listener.accept().unwrap();
    test.kill().unwrap();
    test.wait().unwrap();
    wait_until("the call is audited", || {
        node.succeed(&["event", "list", "--kind", "audit"]).contains("alert test: interrupted")
    });
}

/// Waits for the next syslog message with an event of this kind.
fn receive(syslog: &UdpSocket, kind: &str) -> String {
    let mut datagram = vec![0; 1 << 16];
    loop {
        let length = syslog.recv(&mut datagram).unwrap();
        let message = String::from_utf8_lossy(&datagram[..length]);
        if message.contains(&format!(" {kind} [event@")) {
            return message.into_owned();
        }
    }
}

#[test]
fn a_lost_disk_its_resolution_and_a_summary_are_mailed() {
    let place = tempfile::tempdir().unwrap();
    let mail = MailServer::start(place.path());
    let syslog = UdpSocket::bind("127.0.0.1:0").unwrap();
    syslog.set_read_timeout(Some(LIMIT)).unwrap();
    let for_errors = Webhook::start();
    // A lost disk is a warning. Hosts that may still be quiesced after a snapshot are an error.
    let sections = format!(
        "[snapshots]\nafter = [\"false\"]\n[events]\nsyslog = [\"udp:{}\"]\n",
        syslog.local_addr().unwrap()
    );
    let node = mail.node(&sections);
    node.succeed(&["volume", "create", "data", "--size", "64M"]);
    mail.add_to(&node, "localhost", MAIL_PASSWORD, &["--summary", &next_minute()]);
    node.succeed(&["alert", "add", "webhook", "--url", &for_errors.url, "--severity", "error"]);
    let new = place.path().join("new-disk");
    service::create_disk(&new, 256 << 20);
    node.succeed(&["disk", "fail", "3"]);
    let datagram = receive(&syslog, "disk-failed");
    let events = node.json(&["event", "list"]);
    let event = events.iter().find(|event| event["kind"] == "disk-failed").unwrap();
    // Facility daemon and severity warning, with the sequence number and text of the node's own event log.
    assert!(datagram.starts_with("<28>1 ") && datagram.contains(" a gemeld "), "{datagram}");
    assert!(datagram.contains(&format!(" sequence=\"{}\"", event["sequence"])), "{datagram}");
    assert!(datagram.ends_with(event["message"].as_str().unwrap()), "{datagram}");
    // The daily summary also mentions the disk, and may arrive first.
    wait_for("the loss is mailed", || mail.mails().contains("Subject: [gemel test] ERROR: disk "));
    node.succeed(&["disk", "add", &new.display().to_string()]);
    node.succeed(&["snapshot", "create", "data@one"]);
    wait_for("the resolution is mailed", || mail.mails().contains("\nRESOLVED after "));
    let summary = ["[gemel test] daily summary: ", "\nPool of node a: "];
    wait_for("the daily summary is mailed", || summary.iter().all(|part| mail.mails().contains(part)));
    let mails = mail.mails();
    let loss = mails.split("Subject: [gemel test] ").find(|mail| mail.starts_with("ERROR: disk ")).unwrap();
    let is_reason = |line: &str| {
        line.starts_with("  Cause: ") && line.ends_with(" was taken out of service by an administrator.")
    };
    assert!(loss.lines().any(is_reason), "{loss}");

    // Messages to one recipient arrive in order, so a warning would have arrived by now.
    wait_for("the error is sent", || {
        for_errors.items().iter().any(|item| item["kind"] == "hosts-may-hold-still")
    });
    let items = for_errors.items();
    assert!(items.iter().all(|item| item["severity"] == "error"), "{items:?}");
}

/// HH:MM in UTC of a minute that starts after the node has the setting, while this test waits for other things.
fn next_minute() -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let minute = (now + 10) / 60 + 1;
    format!("{:02}:{:02}", minute / 60 % 24, minute % 60)
}

#[test]
fn a_lost_node_and_its_return_are_reported_once_by_the_other_node() {
    let pair = Pair::start();
    let webhook = Webhook::start();
    let added = pair.gemel("a", &["alert", "add", "webhook", "--url", &webhook.url]);
    assert!(added.status.success(), "{}", service::errors(&added));
    let pager = Webhook::start();
    pair.list(
        "a",
        &["alert", "add", "webhook", "--name", "pager", "--url", &pager.url, "--severity", "error"],
    );
    wait_until("b knows of them", || pair.list("b", &["alert", "list"]).len() == 2);
    pair.list("a", &["alert", "test", "pager"]);
    assert_eq!(Vec::from_iter(pager.bodies().iter().map(|body| body["node"].clone())), ["a", "b"]);
    pair.kill("a");
    let items =
        |news: &str| webhook.items().into_iter().filter(|item| item["news"] == news).collect::<Vec<_>>();
    let was_sent =
        |news, kind: &str| items(news).iter().any(|item| item["kind"] == kind && item["about"] == "a");
    wait_for("the alerts are sent", || {
        was_sent("begun", "member-unreachable") && was_sent("begun", "not-redundant")
    });
    assert!(pager.items().iter().any(|item| item["kind"] == "not-redundant" && item["severity"] == "error"));
    let text = webhook.bodies()[0]["text"].as_str().unwrap().to_owned();
    for part in [
        "What is safe: all acknowledged writes",
        "What to do: start node a",
        "Impact of another failure: Node b is the only",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    let safe = items("begun")[0]["safe"].as_str().unwrap().to_owned();
    assert!(text.contains(&format!("  What is safe: {safe}\n")), "{safe} in {text}");
    assert!(webhook.bodies().iter().all(|body| body["node"] == "b"), "{:?}", webhook.bodies());
    pair.restart("a");
    wait_for("the resolutions are sent", || {
        was_sent("over", "member-unreachable") && was_sent("over", "not-redundant")
    });
    assert_eq!(items("begun").len(), 2, "{:?}", items("begun"));
    pair.demo.interrupt();
}
