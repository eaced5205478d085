//! Options of real initiators against a real `gemeld`: CHAP and mutual CHAP, digests, IPv6, 4 KiB sectors and an online
//! resize.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Output, Stdio};

use crate::support::node::{Node, NodeSettings, bounded, target_name};

const NAME: &str = "iqn.2026-11.io.gemel:options";
const USER: &str = "host-1";
const SECRET: &str = "open-sesame-0123";
const ARRAY_USER: &str = "array";
const ARRAY_SECRET: &str = "sesame-closes-99";

#[test]
fn chap_accepts_only_the_right_secret() {
    let (folder, node) = start(NodeSettings::default());
    set_chap(&node, folder.path(), &[]);
    let target = target_name("disk");
    let inquire = |login: &str| {
        let url = format!("iscsi://{login}{}/{target}/0", node.portals[0]);
        run("iscsi-inq", &["-i", NAME, &url])
    };
    assert!(succeeded(&inquire(&format!("{USER}%{SECRET}@"))).contains("DIRECT_ACCESS"));
    for login in ["", &format!("{USER}%open-sesame-0124@"), &format!("host-2%{SECRET}@")] {
        assert!(!inquire(login).status.success(), "{login} was accepted");
    }
    let discovery = format!("iscsi://{USER}%{SECRET}@{}", node.portals[0]);
    assert!(succeeded(&run("iscsi-ls", &["-i", NAME, &discovery])).contains(&target));
    let discovery = format!("iscsi://{}", node.portals[0]);
    assert!(!run("iscsi-ls", &["-i", NAME, &discovery]).status.success(), "discovery without a secret");
    // Another initiator, which has no secret, is not affected.
    let url = node.url(0, "disk");
    succeeded(&run("iscsi-inq", &["-i", "iqn.2026-11.io.gemel:other", &url]));

    let qemu = |secret: &str| {
        let secret = format!("secret,id=chap,data={secret}");
        let image = image_options(&node, &format!("user={USER},password-secret=chap"));
        let steps = ["-c", "write -P 0x21 64k 64k", "-c", "read -P 0x21 64k 64k"];
        run("qemu-io", &[&["--object", &secret, "--image-opts"][..], &steps, &[&image]].concat())
    };
    assert_verified(&qemu(SECRET));
    assert!(!qemu("open-sesame-0124").status.success());
    assert!(!node.log().contains(SECRET), "a secret in the log");
}

#[test]
fn mutual_chap_proves_the_array_to_the_host() {
    let (folder, node) = start(NodeSettings::default());
    let file = folder.path().join("array-secret");
    std::fs::write(&file, ARRAY_SECRET).expect("a file can be written");
    set_chap(&node, folder.path(), &["--mutual-user", ARRAY_USER, "--mutual-secret-file", path(&file)]);
    let target = target_name("disk");
    let inquire = |array_secret: &str| {
        let url = format!(
            "iscsi://{USER}%{SECRET}@{}/{target}/0?target_user={ARRAY_USER}&target_password={array_secret}",
            node.portals[0]
        );
        run("iscsi-inq", &["-i", NAME, &url])
    };
    assert!(succeeded(&inquire(ARRAY_SECRET)).contains("DIRECT_ACCESS"));
    assert!(!inquire("sesame-closes-98").status.success(), "the host accepted a wrong secret");
    assert!(!node.log().contains(ARRAY_SECRET), "a secret in the log");
}

#[test]
fn headers_are_protected_by_digests() {
    let (_folder, node) = start(NodeSettings::default());
    let url = format!("{}?header_digest=crc32c", node.url(0, "disk"));
    succeeded(&run("iscsi-perf", &["-m", "16", "-b", "8", "-t", "1", "-r", &url]));
    let steps = ["-c", "write -P 0x31 0 1M", "-c", "write -P 0x32 4k 512", "-c", "read -P 0x32 4k 512"];
    let image = image_options(&node, "header-digest=crc32c");
    assert_verified(&run("qemu-io", &[&["--image-opts"][..], &steps, &[&image]].concat()));
    assert!(login_answer(&node, "crc32c").contains("HeaderDigest=CRC32C\0"));
    assert!(login_answer(&node, "none-crc32c").contains("HeaderDigest=None\0"), "its first choice");
}

#[test]
fn digests_are_preferred_or_refused_as_configured() {
    // libiscsi, which qemu uses, has no data digests, but works with a target that prefers both digests.
    let iscsi = "header_digest = \"prefer\"\ndata_digest = \"prefer\"".to_owned();
    let (_folder, node) = start(NodeSettings { iscsi, ..NodeSettings::default() });
    let answer = login_answer(&node, "none-crc32c");
    assert!(answer.contains("HeaderDigest=CRC32C\0") && answer.contains("DataDigest=None\0"), "{answer}");
    drop(node);
    let iscsi = "header_digest = \"refuse\"".to_owned();
    let (_folder, node) = start(NodeSettings { iscsi, ..NodeSettings::default() });
    let answer = login_answer(&node, "crc32c-none");
    assert!(answer.contains("HeaderDigest=None\0"), "{answer}");
    let answer = login_answer(&node, "crc32c");
    assert!(answer.contains("HeaderDigest=Reject\0"), "{answer}");
}

/// Records what the node sends while qemu logs in and queries the volume, which must succeed.
fn login_answer(node: &Node, header_digest: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("a bound socket has an address");
    let portal = node.portals[0];
    let relay = std::thread::spawn(move || {
        let (initiator, _) = listener.accept().expect("the initiator connects");
        let target = TcpStream::connect(portal).expect("the portal listens");
        let mut up = (initiator.try_clone().expect("duplicated"), target.try_clone().expect("duplicated"));
        let sender = std::thread::spawn(move || {
            // Either side may end it in any way.
            let _ = std::io::copy(&mut up.0, &mut up.1);
            let _ = up.1.shutdown(Shutdown::Write);
        });
        let (mut target, mut initiator, mut recorded) = (target, initiator, vec![]);
        let mut piece = [0; 4096];
        while let Ok(count @ 1..) = target.read(&mut piece) {
            recorded.extend_from_slice(&piece[..count]);
            if initiator.write_all(&piece[..count]).is_err() {
                break;
            }
        }
        let _ = initiator.shutdown(Shutdown::Both);
        sender.join().expect("copying does not panic");
        recorded
    });
    let more = format!("header-digest={header_digest}");
    let image = image_options_at(address, &more);
    assert!(succeeded(&run("qemu-img", &["info", "--image-opts", &image])).contains("64 MiB"));
    String::from_utf8_lossy(&relay.join().expect("relaying does not panic")).into_owned()
}

#[test]
fn a_portal_may_have_an_ipv6_address() {
    if TcpListener::bind("[::1]:0").is_err() {
        gemel_test_support::skip("this machine has no IPv6");
        return;
    }
    let (_folder, node) = start(NodeSettings { with_ipv6: true, ..NodeSettings::default() });
    let url = node.url(1, "disk");
    assert!(url.starts_with("iscsi://[::1]:"), "{url}");
    assert!(succeeded(&run("iscsi-inq", &[&url])).contains("DIRECT_ACCESS"));
    // Discovery over one portal names both.
    for portal in node.portals {
        let listing = succeeded(&run("iscsi-ls", &[&format!("iscsi://{portal}")]));
        for named in node.portals {
            assert!(listing.contains(&named.to_string()), "{named} in {listing}");
        }
    }
    let steps = ["-f", "raw", "-c", "write -P 0x41 0 1M", "-c", "read -P 0x41 0 1M"];
    assert_verified(&run("qemu-io", &[&steps[..], &[&url]].concat()));
}

#[test]
fn qemu_uses_sectors_of_4_kib() {
    let (folder, node) = start_with_sector("4096", NodeSettings::default());
    let capacity = succeeded(&run("iscsi-readcapacity16", &[&node.url(0, "disk")]));
    assert!(capacity.contains("LOGICAL BLOCK LENGTH IN BYTES:4096"), "{capacity}");
    convert_in_and_out(&node, folder.path(), 64 << 20);
    // Small reads only: before larger ones qemu 7.2 asks itself for the status of a range that is no multiple of 4 KiB,
    // and stops at its own assertion (thin volumes with 4 KiB sectors of any target).
    let steps = [
        "-f",
        "raw",
        "-t",
        "none",
        "-c",
        "write -P 0x51 0 1M",
        "-c",
        "write -P 0x52 4k 4k",
        "-c",
        "write -z 64k 64k",
        "-c",
        "discard 512k 128k",
        "-c",
        "read -P 0x51 0 4k",
        "-c",
        "read -P 0x52 4k 4k",
        "-c",
        "read -P 0 64k 16k",
        "-c",
        "read -P 0 512k 16k",
    ];
    assert_verified(&run("qemu-io", &[&steps[..], &[&node.url(1, "disk")]].concat()));
}

#[test]
fn sectors_of_512_bytes_may_be_all_that_hosts_see() {
    let (folder, node) = start_with_sector("512n", NodeSettings::default());
    let capacity = succeeded(&run("iscsi-readcapacity16", &[&node.url(0, "disk")]));
    assert!(capacity.contains("LOGICAL BLOCKS PER PHYSICAL BLOCK EXPONENT:0"), "{capacity}");
    convert_in_and_out(&node, folder.path(), 16 << 20);
}

#[test]
fn qemu_keeps_working_while_its_volume_grows() {
    let (_folder, node) = start(NodeSettings::default());
    let mut qemu = bounded("qemu-io", "60")
        .args(["-f", "raw", "-t", "none", &node.url(0, "disk")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("setpriv (util-linux) can be run");
    let mut input = qemu.stdin.take().expect("it is piped");
    let mut output = qemu.stdout.take().expect("it is piped");
    // One step at a time: qemu-io does not process input that it has read ahead.
    let mut say = |step: &str| {
        writeln!(input, "{step}").expect("qemu-io listens");
        until_prompt(&mut output)
    };
    let mut answers = say("write -P 0x61 0 8M");
    // Writes are under way while the size changes.
    (0..16).for_each(|step| answers += &say(&format!("aio_write -P 0x62 {}M 2M", 16 + 2 * step)));
    node.administer(&["volume", "resize", "disk", "--size", "128M"]);
    for step in [
        "aio_flush",
        "truncate 128M",
        "write -P 0x63 100M 4M",
        "read -P 0x61 0 8M",
        "read -P 0x62 16M 32M",
        "read -P 0x63 100M 4M",
    ] {
        answers += &say(step);
    }
    drop(input);
    let mut rest = String::new();
    output.read_to_string(&mut rest).expect("text");
    answers += &rest;
    assert!(qemu.wait().expect("it was started").success(), "{answers}");
    assert!(!answers.contains("failed") && !answers.contains("rror"), "{answers}");
    let (wrote, read) = (answers.matches("wrote ").count(), answers.matches("\nread ").count());
    assert_eq!((wrote, read), (18, 3), "{answers}");
}

/// What qemu-io prints until it is ready for the next step.
fn until_prompt(output: &mut impl Read) -> String {
    let mut text = vec![];
    while !text.ends_with(b"qemu-io> ") {
        let mut byte = [0];
        output.read_exact(&mut byte).expect("qemu-io goes on");
        text.push(byte[0]);
    }
    String::from_utf8_lossy(&text).replace("qemu-io> ", "\n")
}

fn start(settings: NodeSettings) -> (tempfile::TempDir, Node) {
    start_with_sector("512", settings)
}

fn start_with_sector(sector: &str, settings: NodeSettings) -> (tempfile::TempDir, Node) {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let node = Node::start(folder.path(), settings);
    node.administer(&["volume", "create", "disk", "--size", "64M", "--sector", sector]);
    node.administer(&["access", "allow", "disk", "*"]);
    (folder, node)
}

/// Gives the initiator [`NAME`] its secret.
fn set_chap(node: &Node, folder: &Path, more: &[&str]) {
    let file = folder.join("secret");
    std::fs::write(&file, SECRET).expect("a file can be written");
    let set = ["access", "chap", "set", NAME, "--user", USER, "--secret-file", path(&file)];
    node.administer(&[&set[..], more].concat());
}

/// The volume in qemu's own terms.
fn image_options(node: &Node, more: &str) -> String {
    image_options_at(node.portals[0], more)
}

fn image_options_at(portal: SocketAddr, more: &str) -> String {
    let target = target_name("disk");
    format!("driver=iscsi,transport=tcp,portal={portal},target={target},lun=0,initiator-name={NAME},{more}")
}

/// Copies an image of `length` bytes into the volume, out again, and compares.
fn convert_in_and_out(node: &Node, folder: &Path, length: usize) {
    let (source, back) = (folder.join("source.raw"), folder.join("back.raw"));
    let mut image = vec![0; length];
    for (number, block) in image.chunks_mut(4096).enumerate().filter(|(number, _)| number % 100 > 20) {
        block.copy_from_slice(&(number as u64 | 1 << 40).to_le_bytes().repeat(512));
    }
    std::fs::write(&source, &image).expect("the image can be written");
    let url = node.url(0, "disk");
    let formats = ["convert", "-f", "raw", "-O", "raw", "-t", "none", "-T", "none"];
    succeeded(&run("qemu-img", &[&formats[..], &["-n", path(&source), &url]].concat()));
    succeeded(&run("qemu-img", &[&formats[..], &[&url, path(&back)]].concat()));
    let back = std::fs::read(&back).expect("readable");
    assert!(
        back.starts_with(&image) && back[length..] == vec![0_u8; back.len() - length],
        "the copy differs"
    );
}

/// Runs an initiator.
fn run(program: &str, arguments: &[&str]) -> Output {
    let output = bounded(program, "120")
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("setpriv (util-linux) can be run");
    assert_ne!(output.status.code(), Some(127), "{program} is missing; `make test` installs it");
    assert!(!matches!(output.status.code(), Some(124 | 137)), "{program} {arguments:?} hangs");
    output
}

/// Asserts success, and returns the output.
fn succeeded(output: &Output) -> String {
    let text = text_of(output);
    assert!(output.status.success(), "{}: {text}", output.status);
    text
}

fn assert_verified(output: &Output) {
    let text = succeeded(output);
    assert!(!text.contains("verification failed"), "{text}");
}

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn path(path: &Path) -> &str {
    path.to_str().expect("temporary folders have names in UTF-8")
}
