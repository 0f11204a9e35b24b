//! End-to-end tests for backup and restore. The tests read the recovery commands from
//! `docs/operations/disaster-recovery.md` and run them, so they also check that page.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use nethical_tests::machines::{Machines, endpoint, node_variables, peer_address};
use nethical_tests::required_path;
use nethical_tests::wait::wait_for;

const PAGE: &str = include_str!("../../../docs/operations/disaster-recovery.md");
const ALL_NODES: &[u32] = &[1, 2, 3];

/// A cluster named `zoo` with one tenant, and the host address on which it will be restored.
struct BackedUpCluster {
    machines: Machines,
    successor: String,
}

impl std::ops::Deref for BackedUpCluster {
    type Target = Machines;

    fn deref(&self) -> &Machines {
        &self.machines
    }
}

impl BackedUpCluster {
    /// Starts three nodes and sets `$BACKUP` to `store`, or to a local directory if `store` is
    /// `None`.
    fn start(options: &str, store: Option<String>) -> Self {
        Self::with_layout(ALL_NODES, 2, options, store)
    }

    /// Works like [`BackedUpCluster::start`], but with the given node ids and number of partitions.
    fn with_layout(nodes: &[u32], partitions: u32, options: &str, store: Option<String>) -> Self {
        let count = nodes.len() as u16;
        let mut machines = Machines::for_nodes(count);
        let host = Machines::new_host();
        let successor = Machines::new_host();
        machines.set_variable("BACKUP", store.unwrap_or_else(|| machines.path("backup").display().to_string()));
        machines.set_variable("HOSTS", [successor.as_str(); 3].join(","));
        machines.run_ok(&format!(
            "mkdir backup && nethical init zoo --name zoo --region eu-west-1 --host {host} --nodes {count} --partitions {partitions} {options}"
        ));
        machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
        machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
        machines.start("zoo", nodes);
        machines.wait_until_healthy();
        machines.run_ok("nethical tenant put bank && nethical limit set bank cap --lifetime 3 --key agent --tool pay");
        Self { machines, successor }
    }

    /// Submits an action for the tenant and returns the response.
    fn submit_action(&self, agent: &str, tool: &str, token: &str) -> Value {
        let action = json!({ "tenant": "bank", "agent_id": agent, "kind": "tool_call", "name": tool, "args": { "note": agent } });
        let call = format!(
            "curl -s --noproxy '*' $NETHICAL_ENDPOINT/v1/decisions -H \"authorization: Bearer {token}\" \
             -H 'content-type: application/json' -d '{action}'"
        );
        serde_json::from_str(&self.run(&call).1).unwrap_or_default()
    }

    /// Submits an action. Returns `allow` if it is allowed, `deny` for any other decision, or the
    /// error code if the request fails.
    fn verdict(&self, agent: &str, tool: &str) -> String {
        let answer = self.submit_action(agent, tool, "$NETHICAL_TOKEN");
        let verdict = answer["allowed"].as_bool().map(|is_allowed| if is_allowed { "allow" } else { "deny" });
        verdict.or(answer["code"].as_str()).unwrap_or_default().to_owned()
    }

    /// Runs `nethical backup status --wait` once, and asserts that the backup is complete.
    fn complete_backup(&self) {
        let printed = self.run_ok("nethical backup status --wait");
        assert!(printed.contains("contains all decisions and changes"), "{printed}");
    }

    /// Submits actions until node 1 has closed an audit segment of partition 2.
    fn fill_audit_segment(&self) {
        for _ in 0..180 {
            self.load("--agents 1000 --rps 0 --in-flight 4 --batch 256 --duration 5");
            if self.run_ok("ls zoo/node-1/data/audit/00002-1/*.seg").lines().count() > 1 {
                return;
            }
        }
        panic!("no audit segment was closed");
    }

    /// Makes changes that must survive a restore: exhausts a lifetime cap, revokes an API key,
    /// quarantines one agent and erases another. Returns the revoked API key.
    fn make_admin_changes(&self) -> String {
        let key = self.json("nethical key create gateway --role gateway --tenant bank");
        let key = key["key"].as_str().unwrap_or_else(|| panic!("{key}"));
        let verdicts = [("maria", "read"), ("rogue", "read"), ("payer", "pay"), ("payer", "pay"), ("payer", "pay")];
        assert_eq!(verdicts.map(|(agent, tool)| self.verdict(agent, tool)), ["allow"; 5]);
        self.run_ok(
            "nethical audit prove --out kept.proof $(nethical audit query --tenant bank --agent rogue -o json \
             | grep -o -m1 '[0-9]*\\.1\\.[0-9]*') && nethical audit key vkey >old.vkeys",
        );
        self.run_ok(&format!("nethical key revoke {}", key.split('_').nth(1).expect("a key has an id")));
        self.run_ok(
            "nethical agent quarantine bank rogue --reason test && nethical audit erase --tenant bank --agent maria",
        );
        key.to_owned()
    }

    /// Checks that all changes made by [`BackedUpCluster::make_admin_changes`] are still in effect, and that the audit
    /// logs verify.
    fn check_admin_changes(&self, revoked: &str) {
        let verdicts =
            [("payer", "pay"), ("rogue", "read"), ("other", "pay")].map(|(agent, tool)| self.verdict(agent, tool));
        assert_eq!(verdicts, ["deny", "deny", "allow"]);
        assert_eq!(self.submit_action("other", "read", revoked)["status"], 401);
        let bodies = self.run_ok("nethical audit export --tenant bank");
        assert!(bodies.contains(r#""note":"rogue""#) && !bodies.contains("maria"), "{bodies}");
        self.run_ok("nethical audit verify && nethical audit verify --proof kept.proof --key old.vkeys");
        self.complete_backup();
        self.run_ok("nethical backup verify --config zoo2/node-1/config.toml");
    }

    /// Runs the commands in one section of the disaster recovery page and returns their output.
    fn run_documented_steps(&mut self, title: &str) -> String {
        let section =
            PAGE.split("\n## ").find(|section| section.starts_with(title)).expect("the page has this section");
        let mut printed = String::new();
        for line in section.lines().filter_map(|line| line.strip_prefix("$ ")) {
            match line {
                "# stop all nodes of zoo" => self.machines.kill("zoo"),
                "# start all nodes of zoo2, and wait for `nethical status`" => {
                    self.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&self.successor));
                    self.machines.start("zoo2", ALL_NODES);
                    self.wait_until_healthy();
                    assert_eq!(self.verdict("other", "read"), "deny", "a person has not lifted the hold yet");
                }
                _ => {
                    assert!(!line.starts_with('#'), "the test does not implement this step: {line}");
                    printed += &self.run_ok(line);
                }
            }
        }
        assert!(!printed.is_empty(), "{title} has no commands");
        printed
    }

    /// Checks that a restore fails with a message that contains `fragment`, and leaves no directory
    /// behind.
    fn assert_restore_refused(&self, options: &str, fragment: &str) {
        let (code, printed) = self.run(&format!("nethical init new --region eu-west-1 --host $HOSTS {options}"));
        assert!(code == 3 && printed.contains(fragment), "{code}: {printed}");
        assert!(!self.path("new/node-1").exists());
    }
}

fn lose_all_disks(store: Option<String>) -> BackedUpCluster {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", store);
    let revoked = cluster.make_admin_changes();
    cluster.run_ok("nethical backup status --wait");
    cluster.assert_restore_refused("--restore $BACKUP --take-over --cluster zoo", "is still running");
    cluster.machines.kill("zoo");
    cluster.run_ok("rm -r zoo/node-?/data");
    cluster.assert_restore_refused("--restore $BACKUP --cluster zoo", "delete its restore points");
    let printed = cluster.run_documented_steps("Restore a backup");
    assert!(printed.contains("The audit logs continue in era 2") && printed.contains("3 requests"), "{printed}");
    cluster.check_admin_changes(&revoked);
    cluster
}

#[test]
#[ignore = "slow: restores a cluster twice"]
fn slow_a_cluster_without_disks_is_restored_and_restarted_and_restored_again() {
    let mut cluster = lose_all_disks(None);
    cluster.machines.kill("zoo2");
    // Regression test. Each restore starts a new, numbered era of the audit log. A new replica used
    // to treat the first record of its log as part of the current era, even if the record was
    // written before the restore.
    cluster.run_ok("rm -r zoo2/node-3/data/*");
    cluster.machines.start("zoo2", ALL_NODES);
    cluster.wait_until_healthy();
    assert_eq!(["pay"; 3].map(|tool| cluster.verdict("other", tool)), ["allow", "allow", "deny"]);
    cluster.complete_backup();
    cluster.machines.kill("zoo2");
    cluster.run_ok("rm -r zoo && mv zoo2 zoo");
    assert!(cluster.run_documented_steps("Restore a backup").contains("The audit logs continue in era 3"));
    assert_eq!([("other", "pay"), ("rogue", "read")].map(|(agent, tool)| cluster.verdict(agent, tool)), ["deny"; 2]);
    cluster.run_ok("nethical audit verify && nethical audit verify --data zoo2/node-2/data");
}

#[test]
#[ignore = "slow: restores a cluster twice"]
fn slow_a_drill_in_another_region_leaves_the_original_untouched() {
    const CHECKSUMS: &str = "find backup keys -type f | sort | xargs cksum";
    const ORIGIN: &str = "nethical audit key vkey --cluster | cut -d+ -f1";

    let mut cluster = BackedUpCluster::start("--backup $BACKUP --zone a,b,c --survive zone", None);
    let original = cluster.run_ok("echo $NETHICAL_ENDPOINT");
    cluster.machines.kill("zoo");
    cluster.run_ok(r#"mkdir keys drills && sed -i "/^\[backup\]/a keys_url = \"$PWD/keys\"" zoo/node-?/config.toml"#);
    cluster.machines.set_variable("NETHICAL_NOTIFICATIONS_PRIVATE_NETWORKS", "127.0.0.0/8");
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_until_healthy();
    let revoked = cluster.make_admin_changes();
    let receiver = Machines::new_host();
    cluster.run_ok(&format!("nethical channel put ops --tenant bank --webhook http://{receiver}:8080/"));
    cluster.complete_backup();

    // The original cluster is still running.
    cluster.wait_for_output("ls keys/zoo/backup", "heartbeat");
    cluster.assert_restore_refused("--restore $BACKUP --cluster zoo --backup $PWD/keys", "belongs to cluster");
    cluster.assert_restore_refused("--restore $BACKUP --cluster zoo --backup $BACKUP", "already contains a backup");
    let printed = cluster.run_ok(
        "nethical init drill --restore $BACKUP --backup $PWD/drills --cluster zoo --region eu-central-1 --host $HOSTS",
    );
    for fragment in ["is a DRILL", "from region eu-west-1 to eu-central-1", "survival goal was lowered"] {
        assert!(printed.contains(fragment), "{printed}");
    }
    cluster.machines.kill("zoo");
    let before = cluster.run_ok(CHECKSUMS);

    cluster.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&cluster.successor));
    cluster.machines.start("drill", ALL_NODES);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical hold lift --all");
    cluster.complete_backup();
    cluster.run_ok("nethical audit erase --tenant bank --agent rogue");
    let (_, printed) = cluster.run("nethical channel test ops --tenant bank");
    assert!(printed.contains("is a restore drill"), "{printed}");
    cluster.complete_backup();
    cluster.run_ok("nethical backup verify --config drill/node-1/config.toml");
    let drill_origin = cluster.run_ok(ORIGIN);
    cluster.machines.kill("drill");
    assert_eq!(cluster.run_ok(CHECKSUMS), before);

    cluster.machines.set_variable("NETHICAL_ENDPOINT", original.trim());
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical channel remove ops --tenant bank");
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    assert!(!cluster.run_documented_steps("Restore a backup").contains("DRILL"));
    cluster.check_admin_changes(&revoked);
    assert_ne!(cluster.run_ok(ORIGIN), drill_origin);
}

#[test]
fn a_restore_does_not_silently_drop_availability_zones() {
    const WARNING: &str = "warning: the former nodes had availability zones (a)";

    let mut cluster = BackedUpCluster::with_layout(&[1], 1, "--backup $BACKUP --zone a", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");

    let printed = cluster.run_ok(
        "mkdir drills && nethical init drill --restore $BACKUP --backup $PWD/drills --cluster zoo --region eu-west-1 \
         --host $HOSTS",
    );
    assert!(printed.contains(WARNING), "{printed}");

    cluster.machines.set_variable("ZONES", "a,b,c");
    let documented = PAGE.lines().find(|line| line.starts_with("$ nethical init zoo2")).expect("a restore command");
    let printed = cluster.run_ok(documented.trim_start_matches("$ "));
    assert!(printed.contains("survives any one zone") && !printed.contains(WARNING), "{printed}");
}

#[test]
fn an_export_resumes_without_a_gap_after_a_restore_that_discarded_records() {
    const EXPORT: &str = "nethical audit export --tenant bank --out trail";

    let mut cluster = BackedUpCluster::with_layout(&[1], 1, "--backup $BACKUP", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    cluster.run_ok("cp -a backup earlier");
    cluster.machines.start("zoo", &[1]);
    cluster.wait_until_healthy();
    assert_eq!(["discarded"; 20].map(|agent| cluster.verdict(agent, "read")), ["allow"; 20]);
    cluster.run_ok(EXPORT);
    cluster.machines.kill("zoo");

    let successor = cluster.successor.clone();
    cluster.run_ok(&format!(
        "rm -r backup && mv earlier backup && \
         nethical init zoo2 --restore $BACKUP --take-over --cluster zoo --region eu-west-1 --host {successor}"
    ));
    cluster.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&successor));
    cluster.machines.start("zoo2", &[1]);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical hold lift --all");
    assert_eq!(["later"; 5].map(|agent| cluster.verdict(agent, "read")), ["allow"; 5]);

    let printed = cluster.run_ok(EXPORT);
    assert_eq!(cluster.run_ok("grep -c later trail").trim(), "5");
    assert!(printed.contains("a restore has discarded audit records"), "{printed}");
    assert!(!cluster.run_ok(EXPORT).contains("discarded"));
}

#[test]
fn a_restored_directory_that_is_deployed_again_reports_its_own_address() {
    let mut cluster = BackedUpCluster::with_layout(&[1], 1, "--backup $BACKUP", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");

    let host = cluster.successor.clone();
    cluster.run_ok(&format!(
        "nethical init zoo2 --restore $BACKUP --take-over --cluster zoo --region eu-west-1 --host {host} \
         && cp -a zoo2 unused"
    ));
    cluster.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    cluster.machines.start("zoo2", &[1]);
    cluster.wait_until_healthy();
    cluster.complete_backup();
    cluster.machines.kill("zoo2");

    cluster.machines.start("unused", &[1]);
    let status = cluster.wait_for_output("nethical status -o json", "the restored state is out of date");
    assert!(status.contains(&format!("curl '{}/readyz?verbose'", endpoint(&host))), "{status}");
}

#[test]
#[ignore = "needs NETHICAL_TEST_S3: the URL of a bucket"]
fn a_cluster_is_restored_from_a_bucket() {
    let bucket = required_path("NETHICAL_TEST_S3");
    lose_all_disks(Some(format!("{}/{}", bucket.display(), Machines::new_host())));
}

#[test]
#[ignore = "slow: restores a cluster"]
fn slow_one_disk_of_three_is_enough_without_a_backup() {
    let mut cluster = BackedUpCluster::start("", None);
    cluster.machines.kill("zoo/node-3");
    cluster.wait_for_output("nethical status", "1 of 3 nodes is unreachable");
    cluster.machines.start("zoo", &[3]);
    cluster.wait_until_healthy();
    let revoked = cluster.make_admin_changes();
    // With node 3 down, every quorum includes node 1, so node 1 stores everything that is
    // acknowledged.
    cluster.machines.kill("zoo/node-3");
    cluster.run_ok("nethical limit set bank other --lifetime 9 --key agent --tool mail");
    assert_eq!(cluster.run("nethical backup status").0, 10);
    let (code, printed) = cluster.run("nethical backup save --config zoo/node-1/config.toml --to $BACKUP");
    assert!(code == 3 && printed.contains("stop the node first"), "{printed}");
    cluster.machines.kill("zoo/node-2");
    cluster.wait_for_output("nethical status -o json", r#""level": "L3""#);
    cluster.run_ok("rm -r zoo/node-2/data zoo/node-3/data");
    cluster.run_documented_steps("Recover when most disks are lost");
    cluster.check_admin_changes(&revoked);
}

#[test]
#[ignore = "slow: restores a cluster"]
fn slow_a_cluster_with_rolled_back_disks_refuses_to_decide_and_explains_how_to_recover() {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    // Replace the backup with a symlink to itself, which makes every access to the store fail.
    cluster.run_ok("cp -a zoo copy && mv backup/zoo away && ln -s zoo backup/zoo");
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_for_output("nethical status", "nethical cluster confirm disks");
    assert_ne!(cluster.verdict("other", "read"), "allow");
    cluster.run_documented_steps("Restart without the object store");
    cluster.wait_for_output("nethical status -o json", r#""level": "L1""#);
    cluster.run_ok("rm backup/zoo && mv away backup/zoo");
    cluster.wait_until_healthy();
    let revoked = cluster.make_admin_changes();
    cluster.complete_backup();

    cluster.machines.kill("zoo");
    cluster.run_ok("rm -r zoo && mv copy zoo");
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_for_output("nethical status", "the data directory is older than the backup");
    assert_ne!(cluster.verdict("payer", "pay"), "allow");
    assert_ne!(cluster.run("curl -sf --noproxy '*' $NETHICAL_ENDPOINT/log/2/checkpoint").0, 0);
    assert_ne!(cluster.run("nethical cluster confirm disks").0, 0);
    cluster.run_documented_steps("Recover from rolled-back disks");
    cluster.check_admin_changes(&revoked);
}

#[test]
#[ignore = "slow: waits for several backup rounds"]
fn slow_the_backup_is_complete_again_after_its_store_was_unmounted_for_a_while() {
    let cluster = BackedUpCluster::start("--backup $BACKUP", None);
    let verify_after = |change: &str| {
        cluster.run_ok(change);
        // The backup reports a failure until a round has noticed that the store was replaced.
        cluster.wait_for_output("nethical backup status --wait", "contains all decisions and changes");
        cluster.run_ok("nethical backup verify --config zoo/node-1/config.toml");
    };

    verify_after("nethical tenant put before");
    verify_after("mv backup mounted && mkdir -p backup && nethical tenant put during");
    verify_after("mv backup hidden && mv -T mounted backup && nethical tenant put after");
}

#[test]
#[ignore = "slow: waits for a hung store"]
fn slow_a_hung_store_fails_a_restore_and_one_confirmation_restarts_the_cluster() {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    // Opening a FIFO blocks until it has a writer, so every read of the owner object hangs.
    cluster.run_ok("rm backup/zoo/backup/owner && mkfifo backup/zoo/backup/owner");

    let (code, printed) = cluster.run(
        r#"timeout 60 "$BINARY" init new --restore $BACKUP --take-over --cluster zoo --region eu-west-1 --host $HOSTS"#,
    );
    assert!(code == 1 && printed.contains("within 8 s"), "{code}: {printed}");

    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_for_output("nethical status", "nethical cluster confirm disks");
    cluster.run_ok("nethical cluster confirm disks");
    cluster.run_ok("nethical status --wait=2m");
    cluster.wait_for_output("nethical status", "next: nethical backup status");
    assert_eq!(cluster.verdict("other", "read"), "allow");
}

/// Starts a single node whose partition 2 starts from a snapshot, after running the command `damage` in
/// the directory of that partition's audit log. The backup is removed unless `has_backup` is set.
fn restart_with_damage(damage: &str, has_backup: bool) -> BackedUpCluster {
    let mut cluster = BackedUpCluster::with_layout(&[1], 1, "--backup $BACKUP", None);
    for agent in 0..20 {
        assert_eq!(cluster.verdict(&format!("agent-{agent}"), "read"), "allow");
    }
    cluster.complete_backup();
    cluster.machines.kill("zoo");

    // A restored partition starts from a snapshot, so its Raft log does not have the earlier records.
    let host = cluster.successor.clone();
    cluster.run_ok(&format!(
        "nethical init zoo2 --restore $BACKUP --take-over --cluster zoo --region eu-west-1 --host {host}"
    ));
    cluster.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    cluster.machines.start("zoo2", &[1]);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical hold lift --all && nethical backup status --wait");
    wait_for("the leaf hashes of the open segment", || {
        ensure!(cluster.path(&format!("{RESTORED_LOG}/00000000000000000000.hashes")).exists(), "there is no file");
        Ok(())
    });
    // The checkpoint is signed after the hashes are durable.
    cluster.run_ok("nethical audit verify");
    cluster.machines.kill("zoo2");

    cluster.run_ok(&format!("cd {RESTORED_LOG} && {damage}"));
    if !has_backup {
        cluster.run_ok("sed -i '/^\\[backup\\]/,/^$/d' zoo2/node-1/config.toml");
    }
    cluster.machines.start("zoo2", &[1]);
    cluster
}

const RESTORED_LOG: &str = "zoo2/node-1/data/audit/00002-1";
/// Overwrites a few bytes of one record in the middle of the segment.
const DAMAGE_ONE_RECORD: &str = "printf corrupt | dd of=00000000000000000000.seg bs=1 seek=6000 conv=notrunc";

/// Starts a single node that has lost the audit records of partition 2, their hashes and its backup.
fn lose_audit_records() -> BackedUpCluster {
    restart_with_damage("rm *.hashes && : >00000000000000000000.seg", false)
}

#[test]
fn a_single_node_repairs_a_corrupt_open_segment_from_its_backup() {
    let cluster = restart_with_damage(DAMAGE_ONE_RECORD, true);
    cluster.wait_until_healthy();
    assert_eq!(cluster.verdict("other", "read"), "allow");
    cluster.run_ok("nethical audit verify");
}

#[test]
fn a_single_node_without_a_backup_continues_after_a_corrupt_record_and_verification_shows_the_gap() {
    let mut cluster = restart_with_damage(DAMAGE_ONE_RECORD, false);
    cluster.wait_for_output("nethical status", "partition 2 continues without 1 of its audit records");
    assert_eq!(cluster.verdict("other", "read"), "allow");

    for command in ["nethical audit verify", "nethical audit verify --data zoo2/node-1/data"] {
        let (code, printed) = cluster.run(command);
        assert!(code == 10 && printed.contains("of partition 2 are permanently lost"), "{code}: {printed}");
    }
    let (_, printed) = cluster.run("nethical audit query --kind decision -o json");
    assert!(printed.contains("agent-0") && printed.contains("agent-19"), "{printed}");

    // The loss is reported to the tenant, also after a restart.
    cluster.machines.kill("zoo2");
    cluster.machines.start("zoo2", &[1]);
    cluster.wait_for_output("nethical audit query --tenant bank", "of partition 2 are permanently lost");
}

#[test]
fn a_single_node_that_has_lost_audit_records_says_so_and_makes_no_decisions() {
    let cluster = lose_audit_records();
    let status = cluster.wait_for_output("nethical status -o json", "so new decisions cannot be recorded");
    // The loss starts at record 0 or 1, because the node may recreate record 0 before it loads its snapshot.
    assert!(status.contains("all agents must wait") && status.contains("has lost audit records"), "{status}");
    assert_eq!(cluster.verdict("other", "read"), "not-ready");
}

/// Flips a bit in the open segment of partition 2 on node 1. Returns the file's path and its original
/// first bytes, which include that bit.
fn corrupt_open_segment(cluster: &BackedUpCluster) -> (PathBuf, Vec<u8>) {
    const SEGMENT: &str = "zoo/node-1/data/audit/00002-1/00000000000000000000.seg";
    for agent in 0..20 {
        assert_eq!(cluster.verdict(&format!("agent-{agent}"), "read"), "allow");
    }
    // A repair needs the records from another replica. Equal checksums show that all replicas have applied them.
    cluster.run_ok("nethical cluster checksum");
    let path = cluster.path(SEGMENT);
    wait_for("the records in the open segment", || {
        let size = std::fs::metadata(&path)?.len();
        ensure!(size > 2_000, "the segment has {size} bytes");
        Ok(())
    });

    let intact = std::fs::read(&path).expect("a segment")[..1_000].to_vec();
    let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a segment");
    file.write_all_at(&[intact[600] ^ 1], 600).expect("it is writable");
    (path, intact)
}

#[test]
fn a_corrupt_open_segment_is_repaired_while_the_node_runs() {
    let cluster = BackedUpCluster::with_layout(ALL_NODES, 1, "", None);
    let (path, intact) = corrupt_open_segment(&cluster);

    cluster.run_ok("nethical audit fsck");

    assert!(std::fs::read(path).expect("a segment").starts_with(&intact));
}

#[test]
fn a_single_node_reports_a_corrupt_open_segment_that_it_cannot_repair_while_it_runs() {
    let cluster = BackedUpCluster::with_layout(&[1], 1, "", None);
    corrupt_open_segment(&cluster);

    let (code, printed) = cluster.run("nethical audit fsck");
    assert!(code == 10 && printed.contains("no other replica"), "{code}: {printed}");
    let (code, printed) = cluster.run("nethical status");
    assert!(
        code == 10 && printed.contains("when the node restarts") && !printed.contains("add 2 nodes"),
        "{code}: {printed}"
    );
    assert_eq!(cluster.verdict("other", "read"), "allow");
}

#[test]
#[ignore = "slow: fills an audit segment"]
fn slow_a_single_node_reports_a_corrupt_closed_segment_until_a_copy_is_put_back() {
    const LOG: &str = "zoo/node-1/data/audit/00002-1";
    let mut cluster = BackedUpCluster::with_layout(&[1], 1, "", None);
    cluster.fill_audit_segment();
    let segment = format!("{LOG}/00000000000000000000.seg");
    cluster.run_ok(&format!("cp {segment} intact.seg"));
    cluster.run_ok(&format!("printf corrupt | dd of={segment} bs=1 seek=600 conv=notrunc"));

    let (code, printed) = cluster.run("nethical audit fsck");
    assert_eq!(code, 10, "{printed}");
    let (code, printed) = cluster.run("nethical status");
    assert!(code == 10 && printed.contains("corrupt audit records in 1 closed segment"), "{code}: {printed}");
    assert!(!printed.contains("when the node restarts") && !printed.contains("add 2 nodes"), "{printed}");
    assert_eq!(cluster.verdict("other", "read"), "allow");

    // Follow the advice in docs/operations/audit-storage.md.
    cluster.machines.kill("zoo");
    cluster.run_ok(&format!("cp intact.seg {segment}"));
    cluster.machines.start("zoo", &[1]);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical audit fsck");
    assert_eq!(cluster.verdict("other", "read"), "allow");
}

#[test]
#[ignore = "slow: waits for replicas to move"]
fn slow_new_nodes_do_not_hide_the_loss_of_audit_records() {
    let mut cluster = lose_audit_records();
    cluster.wait_for_output("nethical status", "has lost audit records");
    cluster.run_ok("nethical node token create --region eu-west-1 >token");
    let peer = peer_address(&cluster.successor);
    for name in ["n2", "n3"] {
        let own = node_variables(name, &Machines::new_host());
        let variables = format!("{own} NETHICAL_JOIN_ADDRESS={peer} NETHICAL_JOIN_TOKEN=$(cat token)");
        cluster.machines.start_with(name, &variables);
    }

    cluster.wait_for_output("nethical status", "node 2: the replica of partition 2 needs audit records");
    let status = cluster.wait_for_output("nethical status", "node 3: the replica of partition 2 needs audit records");
    assert!(status.contains("has lost audit records") && status.contains("cannot be recorded"), "{status}");
}

#[test]
#[ignore = "slow: restarts a cluster, and needs libfaketime"]
fn slow_after_a_long_weekend_the_backup_is_stale_and_the_cluster_starts_unattended() {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", None);
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    cluster.machines.set_clocks_ahead(4 * 86_400);

    let (code, printed) = cluster.run("nethical backup verify --config zoo/node-1/config.toml -o json");
    assert!(code == 10 && printed.contains("older than --max-age"), "{code}: {printed}");

    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_until_healthy();
    assert_eq!(cluster.verdict("other", "read"), "allow");
}

#[test]
#[ignore = "slow: restores a cluster, and needs libfaketime"]
fn slow_a_restore_resets_a_wrong_log_time_that_an_operator_confirmed() {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", None);
    cluster.run_ok("nethical limit set bank daily --budget 1 --window 1d --key agent --tool mail");
    let revoked = cluster.make_admin_changes();
    cluster.machines.kill("zoo");
    cluster.machines.set_clocks_ahead(200 * 86_400);
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_for_output("nethical status", "nethical cluster confirm clock");
    cluster.run_ok("nethical cluster confirm clock");
    cluster.wait_until_healthy();
    assert_eq!(["mail"; 2].map(|tool| cluster.verdict("early", tool)), ["allow", "deny"]);
    cluster.run_ok("nethical limit set bank later --lifetime 9 --key agent --tool fax");
    let leaked = cluster.json("nethical key create leaked --role gateway --tenant bank");
    let rotated = cluster.json(&format!("nethical key rotate {} --overlap 0", leaked["credential"]["id"]));
    assert!(rotated["backed_up"].is_boolean(), "{rotated}");
    cluster.complete_backup();
    cluster.machines.kill("zoo");
    cluster.machines.set_clocks_ahead(0);
    cluster.assert_restore_refused(
        "--restore $BACKUP --take-over --cluster zoo",
        "--confirm-clock to set the cluster's internal clock back",
    );

    assert!(cluster.run_documented_steps("Reset a wrong log time").contains("internal clock was set back from"));
    cluster.check_admin_changes(&revoked);
    assert_eq!([cluster.verdict("early", "mail"), cluster.verdict("late", "mail")], ["deny", "allow"]);
    assert_eq!(cluster.submit_action("late", "read", leaked["key"].as_str().expect("a key"))["status"], 401);
    cluster.run_ok("nethical policy show >now.cedar");
    let replayed =
        cluster.run_ok("nethical policy replay --bundle now.cedar --since 1h -o json 2>/dev/null | tail -n 1");
    let replayed: Value = serde_json::from_str(&replayed).expect("a summary");
    assert!(replayed["summary"]["decisions"].as_u64() >= Some(2), "{replayed}");
    let decided_s = cluster.submit_action("late", "read", "$NETHICAL_TOKEN")["decided_at_ns"].as_u64().expect("a time")
        / 1_000_000_000;
    assert!(decided_s.abs_diff(cluster.run_ok("date +%s").trim().parse().expect("a number")) < 600);
    assert!(
        cluster.run_ok("nethical audit export").contains("with log time set back from"),
        "the reset is not audited"
    );
}

#[test]
#[ignore = "slow: restarts a cluster"]
fn slow_wal_corruption_on_all_nodes_is_repaired_without_data_loss() {
    let mut cluster = BackedUpCluster::start("", None);
    cluster.machines.load("--rps 100 --duration 4 --agents 30 --journal journal");
    cluster.machines.kill("zoo");
    for (node, percent, bytes) in [(1, 30, 1), (2, 55, 4_096), (3, 80, 512)] {
        let path = cluster.path(cluster.run_ok(&format!("ls zoo/node-{node}/data/wal/*.seg | head -n 1")).trim());
        let mut log = std::fs::read(&path).expect("a segment");
        let at = log.iter().rposition(|byte| *byte != 0).expect("records") * percent / 100;
        log[at..at + bytes].iter_mut().for_each(|byte| *byte ^= 4);
        std::fs::write(path, log).expect("written");
    }
    cluster.machines.start("zoo", &[1, 2]);
    cluster.wait_for_output("nethical status", "the replica on node 3 is not responding");
    cluster.machines.start("zoo", &[3]);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical audit compare journal && nethical audit verify");
    let logs = cluster.run_ok("cat zoo-?.log");
    assert!(logs.contains("replica repair completed") && !logs.contains("new id"), "{logs}");
}

#[test]
#[ignore = "slow: restarts a cluster"]
fn slow_a_replica_without_its_log_deletes_nothing_until_the_others_have_a_quorum() {
    let mut cluster = BackedUpCluster::start("", None);
    cluster.machines.load("--rps 100 --duration 2 --agents 30 --journal journal");
    cluster.machines.kill("zoo");
    cluster.run_ok("for node in 1 2 3; do mv zoo/node-$node/data/wal wal-$node; done");
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_for_output("nethical status", "has no log");
    cluster.machines.kill("zoo");
    assert!(!cluster.run_ok("cat zoo-?.log").contains("new id"));
    let (code, saved) = cluster.run("nethical backup save --config zoo/node-3/config.toml --to $BACKUP");
    assert!(code != 0 && saved.contains("partition 1: "), "{saved}");
    cluster.run_ok("for node in 1 2; do rm -r zoo/node-$node/data/wal && mv wal-$node zoo/node-$node/data/wal; done");
    cluster.machines.start("zoo", ALL_NODES);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical audit compare journal && nethical audit verify");
    assert!(
        cluster.run_ok("cat zoo-3.log").contains("new id") && !cluster.run_ok("cat zoo-[12].log").contains("new id")
    );
}

fn largest_file(directory: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(directory).expect("a directory").map(|file| file.expect("a file").path());
    files.max_by_key(|file| file.metadata().expect("a file").len()).expect("an object")
}

#[test]
#[ignore = "slow: starts a cluster"]
fn slow_a_corrupt_backup_or_another_clusters_backup_is_refused_with_an_explanation() {
    let mut cluster = BackedUpCluster::start("--backup $BACKUP", None);
    cluster.make_admin_changes();
    cluster.run_ok("nethical backup status --wait && nethical backup verify --config zoo/node-1/config.toml");
    cluster.wait_for_output("nethical backup status", "last verified");
    cluster.machines.kill("zoo");
    cluster.run_ok("nethical init other --name zoo --region eu-west-1 --host $HOSTS && mkdir empty");
    cluster.assert_restore_refused("--restore $BACKUP --cluster other", "another cluster's keys");
    cluster.assert_restore_refused("--restore $PWD/empty --cluster zoo", "has no backup of a cluster");

    let object = largest_file(&cluster.path("backup/zoo/backup/00002/state"));
    let name = object.file_name().expect("a name").to_string_lossy();
    let mut bytes = std::fs::read(&object).expect("read");
    bytes[40] ^= 1;
    std::fs::write(&object, bytes).expect("written");
    for fragment in ["was modified", "is missing the object"] {
        let (code, printed) = cluster.run("nethical backup verify --config zoo/node-1/config.toml");
        assert!(code == 10 && printed.contains(fragment) && printed.contains(&*name), "{printed}");
        cluster.assert_restore_refused("--restore $BACKUP --take-over --cluster zoo", fragment);
        let _ = std::fs::remove_file(&object);
    }
    cluster.run_documented_steps("Recover from lost objects in the store");
    cluster.run_ok("nethical audit verify");
    assert_eq!(["a", "b", "c", "d"].map(|agent| cluster.verdict(agent, "read")), ["allow"; 4]);
}

/// Answers webhook requests until one contains `fragment`.
fn receive_webhook(listener: &TcpListener, fragment: &str) {
    listener.set_nonblocking(true).expect("a socket option");
    wait_for(&format!("a webhook that contains {fragment}"), || {
        let (mut stream, _) = listener.accept()?;
        stream.set_nonblocking(false).expect("a socket option");
        stream.set_read_timeout(Some(Duration::from_secs(1))).expect("a socket option");
        // The sender keeps the connection open, so the read ends with a timeout.
        let mut request = Vec::new();
        let _ = stream.read_to_end(&mut request);
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        let request = String::from_utf8_lossy(&request);
        ensure!(request.contains(fragment), "{request}");
        Ok(())
    });
}

#[test]
#[ignore = "slow: fills an audit segment and restores a cluster"]
fn slow_a_cluster_that_was_restored_without_a_segment_works_and_reports_the_loss() {
    /// Glob for the segment files in the backup. It excludes seals, whose names have fewer fields.
    const SEGMENT_FILES: &str = "backup/zoo/backup/00002/segments/*-*-*-*-*-*-*";
    const POLICY: &str = r#"//@ base = "none"
        @id("all") permit(principal, action, resource);
        @id("ask") @verdict("escalate") forbid(principal, action, resource == Tool::"wire");"#;
    const LOST: &str = "of partition 2 are permanently lost";

    let mut cluster = BackedUpCluster::with_layout(ALL_NODES, 1, "", None);
    cluster.machines.kill("zoo");
    cluster.machines.set_variable("NETHICAL_NOTIFICATIONS_PRIVATE_NETWORKS", "127.0.0.0/8");
    // With node 3 down, node 1 stores everything that is acknowledged.
    cluster.machines.start("zoo", &[1, 2]);
    cluster.wait_until_available();
    cluster.run_ok("nethical tenant put bank");
    let address = format!("{}:8080", Machines::new_host());
    cluster.run_ok(&format!("echo '{POLICY}' >ask.cedar && nethical policy put ask.cedar --activate --force"));
    cluster.run_ok(&format!("nethical channel put ops --tenant bank --webhook http://{address}/"));
    // The receiver is not listening yet, so this notification is lost with its record.
    assert_eq!(cluster.verdict("early", "wire"), "deny");
    cluster.fill_audit_segment();
    assert_eq!(cluster.verdict("survivor", "read"), "allow");
    cluster.machines.kill("zoo");
    cluster.run_ok("nethical backup save --config zoo/node-1/config.toml --to $BACKUP");
    cluster.run_ok(&format!("rm {SEGMENT_FILES}"));

    cluster.assert_restore_refused("--restore $BACKUP --take-over --cluster zoo", "--without-missing-records");
    cluster.run_ok(
        "nethical init zoo2 --restore $BACKUP --take-over --cluster zoo --region eu-west-1 --host $HOSTS \
         --without-missing-records",
    );
    cluster.machines.set_variable("NETHICAL_ENDPOINT", endpoint(&cluster.successor));
    let receiver = TcpListener::bind(&address).expect("a port");
    cluster.machines.start("zoo2", ALL_NODES);
    cluster.wait_until_healthy();
    cluster.run_ok("nethical hold lift --all");

    assert_eq!(cluster.verdict("latecomer", "wire"), "deny");
    receive_webhook(&receiver, "latecomer");

    cluster.run_ok(r#"echo '@id("all") permit(principal, action, resource);' >open.cedar"#);
    for period in ["", "--since 1h"] {
        let replayed = cluster.run_ok(&format!("nethical policy replay --bundle open.cedar {period}"));
        assert!(replayed.contains("bank/latecomer") && replayed.contains(LOST), "{replayed}");
    }

    let (code, verified) = cluster.run("nethical audit verify");
    assert_eq!(code, 10, "{verified}");
    assert!(verified.contains("consistent except") && verified.contains(LOST), "{verified}");

    cluster.run_ok("nethical tenant put newcomer");
    for tenant in ["bank", "newcomer"] {
        let deleted = cluster.run_ok(&format!("nethical tenant delete {tenant} --yes --wait 3m"));
        // The tenant's key also protects the lost records, so they are no exception.
        assert!(deleted.contains("erased") && !deleted.contains(LOST), "{deleted}");
    }
    let report = cluster.json("nethical audit verify");
    assert!(report["ok"] == true && report["erased"].as_u64() >= Some(2), "{report}");
}

#[test]
#[ignore = "slow: waits for a node to be unreachable, and restores the cluster"]
fn slow_a_lost_partition_is_verified_in_the_backup_and_restored_from_it() {
    let mut machines = Machines::for_nodes(2);
    let host = Machines::new_host();
    let layout = "--region eu-west-1,us-east-1 --nodes 2";
    machines.run_ok(&format!(
        "mkdir backup && nethical init zoo --name zoo {layout} --host {host} --backup $PWD/backup \
         --backup-region us-east-1"
    ));
    machines.set_variable("NETHICAL_TOKEN", machines.run_ok("cat zoo/admin-token").trim());
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&host));
    machines.start("zoo", &[1, 2]);
    machines.wait_until_healthy();
    let home = machines.json("nethical cluster home create solo --region us-east-1 --residency us-east-1");
    let lost = home["partitions"][0].as_u64().unwrap_or_else(|| panic!("{home}"));
    machines.run_ok("nethical tenant put bank --home solo && nethical agent quarantine bank rogue --allow-unmatched");
    machines.run_ok("nethical backup status --wait");

    machines.kill("zoo/node-2");
    machines.wait_for_output("nethical node list", "unreachable: node 2");
    let printed = machines.run_ok("nethical node forget 2 --yes");
    assert!(printed.contains("node 2 is lost"), "{printed}");
    machines.wait_for_output("nethical status", "next: nethical backup verify");
    machines.kill("zoo");

    let verify = "nethical backup verify --config zoo/node-1/config.toml";
    let state = format!("backup/zoo/backup/{lost:05}/state");
    let (code, printed) = machines.run(&format!("mv {state} hidden && {verify}"));
    assert!(code == 10 && printed.contains("is missing the object"), "{code}: {printed}");
    machines.run_ok(&format!("mv hidden {state} && {verify}"));

    let successor = Machines::new_host();
    machines.run_ok(&format!(
        "nethical init zoo2 --restore $PWD/backup --take-over --cluster zoo {layout} --host {successor}"
    ));
    machines.set_variable("NETHICAL_ENDPOINT", endpoint(&successor));
    machines.start("zoo2", &[1, 2]);
    machines.wait_until_healthy();
    let holds = machines.run_ok("nethical hold list --tenant bank");
    assert!(holds.contains("rogue"), "{holds}");
}
