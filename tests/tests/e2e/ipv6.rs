//! End-to-end test of a cluster whose nodes have only IPv6 addresses.

use nethical_tests::machines::{Machines, endpoint};

#[test]
#[ignore = "slow: starts a cluster, and needs the address ::1"]
fn slow_a_cluster_decides_over_ipv6() {
    let mut machines = Machines::for_nodes(3);
    machines.run_ok("nethical init zoo --name zoo --region eu-west-1 --host ::1 --nodes 3 --partitions 2");
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint("[::1]"));

    machines.start("zoo", &[1, 2, 3]);
    machines.wait_until_healthy();
    machines.run_ok("nethical tenant put shop");
    machines.load("--tenant shop --rps 20 --duration 2");
}
