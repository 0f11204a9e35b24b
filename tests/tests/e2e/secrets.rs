//! Tests that the admin token and login sessions can be revoked, on clusters from `nethical init`.

use anyhow::ensure;

use nethical_tests::machines::{Machines, endpoint};
use nethical_tests::wait::wait_for;

/// Starts a cluster `zoo`, and points the commands at its first node. Returns the nodes' URLs.
fn start(machines: &mut Machines, nodes: u32) -> Vec<String> {
    let hosts: Vec<String> = (0..nodes).map(|_| Machines::new_host()).collect();
    machines
        .run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --partitions 1 --host {}", hosts.join(",")));
    let urls: Vec<String> = hosts.iter().map(|host| endpoint(host)).collect();
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", &urls[0]);
    machines.start("zoo", &(1..=nodes).collect::<Vec<_>>());
    machines.wait_until_healthy();
    urls
}

/// Returns a command that sends a request and prints the response's status.
fn curl(arguments: &str) -> String {
    format!("curl --silent --noproxy '*' --output /dev/null --write-out '%{{http_code}}' {arguments}")
}

#[test]
fn a_rotated_admin_token_is_rejected_after_a_restart_and_during_an_outage() {
    let mut machines = Machines::for_nodes(3);
    let urls = start(&mut machines, 3);
    machines.run_ok("nethical key create ann --role cluster-admin >ann");

    machines.run_ok("nethical key rotate admin-token --token $(cat ann) >new");
    let status = |url: &str, file: &str| curl(&format!("-H \"Authorization: Bearer $(cat {file})\" {url}/v1/status"));
    for url in &urls {
        let statuses = ["zoo/admin-token", "new", "ann"].map(|file| machines.run_ok(&status(url, file)));
        assert_eq!(statuses, ["401", "200", "200"], "{url}");
    }

    machines.kill("zoo");
    assert_eq!(machines.run("grep -r \"$NETHICAL_TOKEN\" zoo/node-*").0, 1, "no node stores the token");
    machines.start("zoo", &[1]);
    wait_for("node 1 to accept the new token", || {
        let (_, printed) = machines.run(&status(&urls[0], "new"));
        ensure!(printed == "200", "HTTP status {printed}");
        Ok(())
    });
    assert_eq!(machines.run_ok(&status(&urls[0], "zoo/admin-token")), "503");

    machines.set_variable("NETHICAL_LISTENER_ADMIN_TOKEN", "0123456789abcdef0123456789abcdef");
    machines.start("zoo", &[2]);
    machines.wait_for_output("nethical key list --token $NETHICAL_LISTENER_ADMIN_TOKEN", "admin-token-2");
    assert_eq!(machines.run_ok(&status(&urls[0], "zoo/admin-token")), "401");
}

#[test]
fn a_logout_invalidates_copies_of_the_cookie_on_every_node_and_is_audited() {
    let mut machines = Machines::for_nodes(3);
    let urls = start(&mut machines, 3);
    let session = format!("{}/v1/session", urls[0]);
    machines.run_ok(&curl(&format!("-X POST -H \"Authorization: Bearer $NETHICAL_TOKEN\" --cookie-jar jar {session}")));
    machines.set_variable("COOKIE", machines.run_ok("awk '/nethical_session/ { print $6 \"=\" $7 }' jar").trim());
    let statuses = || urls.iter().map(|url| machines.run_ok(&curl(&format!("--cookie $COOKIE {url}/v1/keys"))));
    assert!(statuses().eq(["200"; 3]));
    let as_bearer = curl(&format!("-H \"Authorization: Bearer ${{COOKIE#*=}}\" {}/v1/keys", urls[0]));
    assert_eq!(machines.run_ok(&as_bearer), "401", "the secret must not bypass masking");

    assert_eq!(machines.run_ok(&curl(&format!("-X DELETE --cookie $COOKIE {session}"))), "200");
    assert!(statuses().eq(["401"; 3]));
    let id = machines.run_ok("echo ${COOKIE#*=} | cut -d_ -f1");
    let trail = machines.run_ok("nethical audit query --kind control -o json");
    for event in ["started", "ended"] {
        assert!(trail.contains(&format!("login session {} {event}", id.trim())), "{trail}");
    }
}
