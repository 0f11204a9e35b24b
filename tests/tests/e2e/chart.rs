//! Tests the Helm chart with `helm`, and checks that `nethical` accepts the node settings that the
//! chart generates.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use nethical_tests::cluster::nethical;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/nethical");
const IMAGE: &str = "image.repository=registry.example.org/nethical";

/// Runs `helm` on the chart.
fn helm(arguments: &[&str], settings: &[&str]) -> Output {
    let mut command = Command::new("helm");
    command.args(arguments).arg(CHART).args(settings.iter().flat_map(|setting| ["--set", setting]));
    command.output().expect("helm is installed")
}

fn rendered(settings: &[&str]) -> String {
    let output = helm(&["template", "zoo"], settings);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stderr}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
#[ignore = "needs helm"]
fn the_chart_passes_lint_and_rejects_invalid_values() {
    let lint = helm(&["lint", "--strict"], &[IMAGE]);
    assert!(lint.status.success(), "{}", String::from_utf8_lossy(&lint.stdout));
    let refused: [(&[&str], &str); 4] = [
        (&[], "image.repository is missing"),
        (&[IMAGE, "nodes=0"], "must be 1 or more"),
        (&[IMAGE, "first=4", "bootstrap=true"], "only the release with node 1"),
        (&[IMAGE, "settings.node\\.id=7"], "node.id cannot be overridden"),
    ];
    for (settings, why) in refused {
        let output = helm(&["template", "zoo"], settings);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(why), "{settings:?}: {stderr}");
    }
    let all = rendered(&[IMAGE, "serviceMonitor.enabled=true", "first=4", "nodes=2"]);
    for kind in ["StatefulSet", "Service", "PodDisruptionBudget", "NetworkPolicy", "ServiceMonitor"] {
        assert!(all.contains(&format!("\nkind: {kind}\n")), "no {kind}");
    }
    assert!(all.contains("start: 4\n") && all.contains("replicas: 2\n"), "{all}");
    let zones = rendered(&[IMAGE, "nodes=4", "storage.zoneClassNames={a,b,c}"]);
    let classes: Vec<&str> = zones.lines().filter_map(|line| line.strip_prefix("  storageClassName: ")).collect();
    assert!(classes == ["a", "b", "c", "a"] && zones.contains("\n  name: data-zoo-4\n"), "{zones}");
}

#[test]
#[ignore = "needs helm and kubernetes-validate"]
fn the_chart_matches_the_kubernetes_schemas() {
    let chart = rendered(&[IMAGE]);
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().expect("a file");
    for (text, is_valid) in [(chart.replace("podManagementPolicy", "podPolicy"), false), (chart, true)] {
        std::fs::write(&file, text).expect("written");
        let output = Command::new("kubernetes-validate").arg("--strict").arg(file.path()).output();
        let output = output.expect("kubernetes-validate is installed");
        assert_eq!(output.status.success(), is_valid, "{}", String::from_utf8_lossy(&output.stdout));
    }
}

/// Returns the environment variables that the chart sets for a node. Paths inside the pod are
/// replaced with paths under `files`.
fn variables(chart: &str, node: &str, files: &Path) -> Vec<(String, String)> {
    let lines = chart.lines().filter_map(|line| line.trim().strip_prefix("- { name: NETHICAL_"));
    let pairs = lines.filter_map(|line| line.strip_suffix(" }")?.split_once(", value: "));
    let place = |value: &str| {
        let value = value.trim_matches('"').replace("$(ID)", node);
        value.replace("/etc/nethical", files.to_str().expect("a path in UTF-8"))
    };
    pairs.map(|(name, value)| (format!("NETHICAL_{name}"), place(value))).collect()
}

#[test]
#[ignore = "needs helm"]
fn a_node_accepts_its_settings_from_the_chart() {
    let chart = rendered(&[IMAGE, "settings.audit\\.copy_bytes_per_s=1073741824"]);
    let directory = tempfile::tempdir().expect("a directory");
    let zoo = directory.path().join("zoo");
    let files = directory.path().join("files");
    let mut init = nethical();
    init.arg("init").arg(&zoo).args(["--name", "zoo", "--region", "eu-west-1"]);
    init.args(["--host", "zoo-1.zoo-peers,zoo-2.zoo-peers,zoo-3.zoo-peers"]);
    assert!(init.output().expect("it runs").status.success());
    // Reproduce the layout of the Kubernetes Secret, which has no subdirectories and prefixes each
    // file name with `node-2.`.
    std::fs::create_dir(&files).expect("a directory");
    for name in ["config.toml", "ca.pem", "cert.pem", "key.pem", "kek"] {
        let copied = std::fs::copy(zoo.join("node-2").join(name), files.join(format!("node-2.{name}")));
        copied.unwrap_or_else(|error| panic!("{name}: {error}"));
    }

    let mut print = nethical();
    print.args(["config", "print", "-o", "json", "--config"]).arg(files.join("node-2.config.toml"));
    let output = print.envs(variables(&chart, "2", &files)).output().expect("it runs");
    let document: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(output.status.success() && document["problems"] == serde_json::json!([]), "{document:#}");
    let settings = document["settings"].as_array().expect("settings");
    let value = |path: &str| {
        let found = settings.iter().find(|setting| setting["path"] == path);
        found.and_then(|setting| setting["value"].as_str()).unwrap_or_default()
    };
    assert_eq!((value("node.id"), value("node.undrain_on_start"), value("cluster.bootstrap")), ("2", "true", "false"));
    assert_eq!((value("node.data_dir"), value("listen.http")), ("/var/lib/nethical/data", "[::]:8000"));
    assert!(value("tls.http") == "true" && chart.contains("https://127.0.0.1:8000"), "commands in the pod use TLS");
    assert_eq!(value("audit.copy_bytes_per_s"), "1073741824");
    for path in ["tls.ca", "tls.cert", "tls.key", "keys.kek"] {
        assert!(Path::new(value(path)).is_file(), "{path}: {}", value(path));
    }
}
