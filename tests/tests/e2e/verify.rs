//! Tests that every mode of `nethical audit verify` uses the keys that the auditor trusts.

use nethical_tests::machines::{Machines, endpoint, node_variables};

/// A valid public key that no test cluster has.
const FOREIGN_KEY: &str = "other/cluster/1+6390f6d3+AddamAGCsQq31Uv+08lkBzoO4XLz2qYjJa8CGmj3B1Ea";

#[test]
#[ignore = "slow: waits for the node to sign its newest records"]
fn slow_the_first_key_authenticates_the_trail_after_rotations_and_a_foreign_key_does_not() {
    let mut machines = Machines::for_nodes(1);
    let host = Machines::new_host();
    machines.set_variable("NETHICAL_TOKEN", "0123456789abcdef0123456789abcdef");
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    let own = node_variables("only", &host);
    machines.start_with("only", &format!("{own} NETHICAL_LISTENER_ADMIN_TOKEN=$NETHICAL_TOKEN"));
    machines.wait_until_healthy();
    machines.run_ok("nethical audit key vkey --cluster >first.vkey");
    machines.run_ok("nethical audit key rotate --now && nethical audit key rotate --now");
    machines.run_ok("nethical audit prove 2.1.0 --out saved.proof");

    for mode in ["", "--data only", "--proof saved.proof"] {
        let unchecked = machines.run_ok(&format!("nethical audit verify {mode}"));
        assert!(unchecked.contains("consistent, but not authenticated"), "{mode}: {unchecked}");
        let checked = machines.run_ok(&format!("nethical audit verify {mode} --key first.vkey"));
        assert!(!checked.contains("not authenticated"), "{mode}: {checked}");
        let (code, printed) = machines.run(&format!("nethical audit verify {mode} --key {FOREIGN_KEY}"));
        assert_eq!(code, 1, "{mode}: {printed}");
    }
}
