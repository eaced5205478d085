//! `scripts/apt.sh` unpacks what a program needs whatever is installed, and passes on apt's errors. The real apt runs on a
//! repository and a list of installed packages that the test makes.

use std::process::Command;

use gemel_test_support::sources::root;

/// Runs `script` with the packages `installed`. Returns its output, or its errors if it fails.
fn run(installed: &str, script: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .args(["-euc", &format!("{REPOSITORY}\n. \"$SCRIPTS/apt.sh\"\n{script}")])
        .envs([("INSTALLED", installed), ("LANGUAGE", "fr")])
        .env("SCRIPTS", root().join("scripts"))
        .current_dir(folder.path())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Each package is at version 2, and contains one file of its own name.
const REPOSITORY: &str = r#"
    describe() { printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: m\nDescription: d\n' "$1" "$2"; }
    mkdir -p repository lists/partial dpkg empty
    for name in emulator firmware library libc6; do
        mkdir -p -m 755 $name/DEBIAN; touch $name/$name
        { describe $name 2; [ $name != emulator ] || echo 'Depends: firmware (= 2), library, libc6'; } >$name/DEBIAN/control
        dpkg-deb -Znone -b $name repository/$name.deb >/dev/null
        cat $name/DEBIAN/control
        printf 'Filename: ./%s.deb\nSize: %s\n' $name $(stat -c %s repository/$name.deb)
        printf 'SHA256: %s\n\n' $(sha256sum <repository/$name.deb | cut -c 1-64)
    done >repository/Packages
    for package in $INSTALLED; do
        describe ${package%=*} ${package#*=}; printf 'Status: hold ok installed\n\n'
    done >dpkg/status
    echo "deb [trusted=yes] copy:$PWD/repository ./" >sources.list
    echo "Dir::Etc \"$PWD\"; Dir::Etc::parts empty; Dir::Cache \"$PWD\"; Dir::State \"$PWD\";
          Dir::State::status \"$PWD/dpkg/status\"; APT::Sandbox::User \"$(id -un)\";" >config
    export APT_CONFIG=$PWD/config DPKG_ADMINDIR=$PWD/dpkg
    apt-get update -qq
"#;

#[test]
fn a_program_is_unpacked_whatever_is_installed() {
    for (installed, expected) in [
        ("", "emulator\nfirmware\nlibrary\n"),
        ("emulator=2 firmware=2 library=2 libc6=2", "emulator\n"),
        ("emulator=3 firmware=3 library=2 libc6=3", "emulator\nfirmware\n"),
        ("library=1 libc6=1", "emulator\nfirmware\nlibrary\n"),
    ] {
        let unpacked = run(installed, "unpack_with_dependencies tools emulator emulator; ls tools");
        assert_eq!(unpacked.as_deref(), Ok(expected), "{installed}");
    }
}

#[test]
fn a_failure_shows_what_apt_said_and_leaves_no_folder() {
    for (script, cause) in [
        ("unpack_with_dependencies tools unknown unknown", "Unable to locate package unknown"),
        ("rm repository/library.deb; unpack tools emulator library", "Failed to fetch"),
    ] {
        let errors = run("", &format!("trap 'ls -d tools >&2' EXIT; {script}")).unwrap_err();
        assert!(errors.contains(cause) && errors.contains("this command failed"), "{errors}");
        assert!(!errors.lines().any(|line| line == "tools"), "{errors}");
    }
}
