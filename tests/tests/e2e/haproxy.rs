//! Tests the shipped HAProxy configuration in front of three nodes.

use std::process::Command;

use nethical_launcher::process::Process;
use nethical_tests::machines::{Machines, http_address};

const CONFIGURATION: &str = include_str!("../../../deploy/haproxy.cfg");

/// Starts a cluster and HAProxy, and points the commands at HAProxy.
fn start(machines: &mut Machines) -> Process {
    let hosts = [(); 3].map(|()| Machines::new_host());
    let balancer = Machines::new_host();
    machines.run_ok(&format!("nethical init zoo --name zoo --region eu-west-1 --host {}", hosts.join(",")));
    machines.set_variable("NETHICAL_TLS_HTTP", "true");
    machines.set_variable("NETHICAL_LISTENER_PROXIES", "127.0.0.1");
    machines.start("zoo", &[1, 2, 3]);

    machines.run_ok(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=balancer -out public.pem \
         -keyout key.pem -addext subjectAltName=IP:{balancer} -addext basicConstraints=CA:false && \
         cat public.pem key.pem >nethical.pem && cp zoo/ca/ca.pem nethical-ca.pem"
    ));
    let mut text = CONFIGURATION.replace("/etc/haproxy/", "").replace(":8443", &format!("{balancer}:8443"));
    for (number, host) in (1..).zip(&hosts) {
        let name = format!("n{number}.example.org");
        text = text.replace(&format!("{name}:8000"), &http_address(host)).replace(&name, "localhost");
    }
    std::fs::write(machines.path("haproxy.cfg"), text).expect("written");
    let haproxy = Process::spawn(Command::new("haproxy").args(["-f", "haproxy.cfg"]).current_dir(machines.path("")));
    let haproxy = haproxy.expect("haproxy is installed");

    machines.set_variable("NETHICAL_ENDPOINT", format!("https://{balancer}:8443"));
    machines.set_variable("NETHICAL_CA", "public.pem");
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.wait_until_healthy();
    machines.run_ok("nethical tenant put shop && nethical key create gateway --role gateway --tenant shop >key");
    haproxy
}

/// Returns a command that requests `count` decisions from the address `client`, and prints their statuses.
fn decide(client: &str, key: &str, count: usize) -> String {
    format!(
        r#"for _ in $(seq {count}); do curl -s --noproxy '*' --cacert public.pem --interface {client} -o /dev/null \
        -w '%{{http_code}} ' -H "Authorization: Bearer {key}" -H 'X-Forwarded-For: 127.0.0.8' \
        -H content-type:application/json -d '{{"agent_id": "a", "kind": "tool_call", "name": "find"}}' $NETHICAL_ENDPOINT/v1/decisions; done"#
    )
}

#[test]
#[ignore = "needs haproxy"]
fn haproxy_reports_each_client_and_avoids_a_dead_node() {
    let mut machines = Machines::for_nodes(3);
    let _haproxy = start(&mut machines);

    // Every client claims to be 127.0.0.8, which must have no effect.
    machines.run_ok("nethical cluster block add 127.0.0.7 --reason test");
    assert_eq!(machines.run_ok(&decide("127.0.0.7", "$(cat key)", 3)), "403 ".repeat(3));
    // A node bans an address after 20 bad requests in a minute. The requests are spread over three nodes, and
    // may span two minutes.
    let statuses = machines.run_ok(&decide("127.0.0.9", "nth_wrong", 21 * 3 * 2));
    assert!(statuses.contains("403 "), "{statuses}");
    assert_eq!(
        machines.run_ok(&decide("127.0.0.8", "nth_wrong", 3)),
        "401 ".repeat(3),
        "only the other client is banned"
    );

    machines.run_ok("nethical node drain 3 --wait");
    machines.kill("zoo/node-3");
    assert_eq!(machines.run_ok(&decide("127.0.0.8", "$(cat key)", 30)), "200 ".repeat(30));
}
