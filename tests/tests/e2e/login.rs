//! Tests user login against a real OIDC identity provider (`tests/acceptance/issuer.mjs`).

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use nethical_tests::cluster::{Cluster, nethical, pause};
use nethical_tests::{required_path, shared};

/// The identity provider process. It exits when its stdin is closed.
struct Issuer {
    _process: Child,
    /// The provider's stdout, which is kept open so that its writes do not fail.
    _stdout: BufReader<ChildStdout>,
    url: String,
}

fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("acceptance/issuer.mjs")
}

impl Issuer {
    /// Starts the provider, which logs in every user as `ann`.
    fn start() -> Self {
        let package = required_path("NETHICAL_OIDC_PROVIDER").join("node_modules/oidc-provider");
        assert!(package.is_dir(), "{} is missing: `npm install oidc-provider`", package.display());
        let port = TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr()).expect("a port").port();
        let mut process = Command::new("node")
            .arg(script())
            .args(["serve", &port.to_string(), "ann"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("node runs");
        let mut stdout = BufReader::new(process.stdout.take().expect("its output"));
        let mut lines = stdout.by_ref().lines().map_while(Result::ok);
        assert!(lines.any(|line| line == "ready"), "the issuer does not start");
        Self { _process: process, _stdout: stdout, url: format!("http://127.0.0.1:{port}") }
    }
}

/// A simulated CLI user with a temporary home directory.
struct Person<'a> {
    cluster: &'a Cluster,
    home: tempfile::TempDir,
}

impl Person<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = nethical();
        command.args(args).args(["--endpoint", &self.cluster.http(1), "-o", "json"]).stdin(Stdio::null());
        command.env("HOME", self.home.path()).env_remove("XDG_CONFIG_HOME");
        command
    }

    fn run(&self, args: &[&str]) -> (i32, Value) {
        let output = self.command(args).output().expect("it runs");
        (output.status.code().unwrap_or(-1), serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    fn token(&self) -> Value {
        let path = self.home.path().join(".config/nethical/logins.json");
        let mode = std::fs::metadata(&path).expect("the logins").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "only the owner may read a token");
        let logins: Value = serde_json::from_slice(&std::fs::read(path).expect("the logins")).expect("JSON");
        logins[0]["token"].clone()
    }

    /// Logs in with a browser on the same host.
    fn log_in_here(&self) -> (i32, Value) {
        let browser = self.home.path().join("browser");
        // The browser gets a file that redirects to the login page.
        let read_url = r#"sed -n 's/.*href="\(.*\)".*/\1/; s/&amp;/\&/gp' "${1#file://}""#;
        let text = format!("#!/bin/sh\nexec node '{}' browse \"$({read_url})\"\n", script().display());
        std::fs::write(&browser, text).expect("a script");
        std::fs::set_permissions(&browser, std::fs::Permissions::from_mode(0o700)).expect("a script");
        let output = self.command(&["auth", "login"]).env("BROWSER", &browser).output().expect("it runs");
        (output.status.code().unwrap_or(-1), serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Logs in with the device flow, in which the user enters a code in a browser on another host.
    fn log_in_elsewhere(&self) -> Value {
        let mut login = self.command(&["auth", "login", "--device"]);
        let mut login = login.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        let mut stderr = BufReader::new(login.stderr.take().expect("its remarks")).lines().map_while(Result::ok);
        let page = stderr.find_map(|line| line.strip_prefix("or open ").map(str::to_owned));
        let seen = Command::new("node").arg(script()).args(["browse", &page.expect("a page")]).output();
        assert!(seen.is_ok_and(|seen| seen.status.success()), "the person types the code");
        let output = login.wait_with_output().expect("it ends");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }
}

#[test]
#[ignore = "needs node and NETHICAL_OIDC_PROVIDER: a directory with the npm package oidc-provider"]
fn users_log_in_with_a_browser_or_a_device_code_and_stay_logged_in_until_they_log_out() {
    let issuer = Issuer::start();
    let cluster = &shared::cluster();
    let admin = |args: &[&str]| assert_eq!(cluster.cli(2, args).expect("it runs").0, 0, "{args:?}");
    admin(&["tenant", "put", "logged"]);
    let grant = "operator of logged if groups=ops";
    let put = ["auth", "issuer", "put", "people", "--url", &issuer.url, "--audience", "elsewhere", "--grant", grant];
    admin(&[&put[..], &["--client-id", "nethical-cli"]].concat());

    let person = Person { cluster, home: tempfile::tempdir().expect("a home") };
    let (code, me) = person.log_in_here();
    let who = |me: &Value| (me["name"].clone(), me["role"].clone(), me["tenant"].clone());
    let ann = (json!("people:ann"), json!("operator"), json!("logged"));
    assert_eq!((code, who(&me)), (0, ann.clone()), "{me}");
    let first = person.token();
    assert_eq!(who(&person.run(&["auth", "whoami"]).1), ann);
    assert_eq!(person.run(&["tenant", "put", "other"]).0, 3, "an operator creates no tenant");

    // The CLI renews a token shortly before it expires. This token becomes due for renewal one
    // second after it is issued.
    pause(Duration::from_millis(1_500));
    assert_eq!(who(&person.run(&["auth", "whoami"]).1), ann);
    assert_ne!(person.token(), first, "it was renewed");

    assert_eq!(person.run(&["auth", "logout"]).0, 0);
    assert_eq!(person.run(&["auth", "whoami"]).1["name"], "anonymous");
    assert_eq!(who(&person.log_in_elsewhere()), ann);

    // Removing the identity provider from the cluster invalidates the tokens that it issued, but
    // logging out must still work.
    admin(&["auth", "issuer", "remove", "people"]);
    assert_eq!(person.run(&["auth", "logout"]).0, 0);
    assert_eq!(person.run(&["auth", "logout"]).0, 5, "the user is not logged in");
}
