//! Reads env files and the environment: our own `NETHICAL_*` names and both dialects of the older
//! system's ten region files. Operators can therefore keep using their files.
//!
//! The table gives each older key one meaning: it sets a path, turns a setting on, names a feature
//! that is always on, or has no effect and names a substitute. Unknown keys are reported.

use super::file::{Content, Setting};
use super::keys::{self, KEYS};
use super::{ConfigProblem, Origin, Severity};

/// The meaning of an older key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// The key sets this path.
    Sets(&'static str),
    /// The key, if it is true, gives this path this value.
    TurnsOn(&'static str, &'static str),
    /// The key turns on a feature that is always on.
    AlwaysOn(&'static str),
    /// The key is accepted without effect, for this reason.
    NoEffect(&'static str),
}

use Meaning::{AlwaysOn, NoEffect, Sets, TurnsOn};

/// The keys of both dialects, grouped by their meaning.
pub const DIALECT: &[(&[&str], Meaning)] = &[
    (&["NETHICAL_REGION_ID"], Sets("node.region")),
    (&["NETHICAL_STORAGE_DIR"], Sets("node.data_dir")),
    (&["NETHICAL_MAX_PAYLOAD_BYTES"], Sets("listener.body_bytes_max")),
    (&["NETHICAL_DATA_RESIDENCY_POLICY"], Sets("home.residency")),
    (&["NETHICAL_REDACTION_POLICY"], Sets("home.storage_redaction")),
    (&["NETHICAL_PRIVACY_MODE"], Sets("home.privacy_mode")),
    (&["NETHICAL_ENABLE_ENHANCED_REDACTION"], TurnsOn("home.storage_redaction", "aggressive")),
    (&["NETHICAL_ENABLE_DIFFERENTIAL_PRIVACY"], TurnsOn("home.privacy_mode", "differential")),
    (&["LOG_LEVEL"], Sets("log.level")),
    (&["LOG_FORMAT"], Sets("log.format")),
    (&["NETHICAL_LOGICAL_DOMAIN"], NoEffect("domains are tenants here: use `nethical tenant put`")),
    (
        &["NETHICAL_REQUESTS_PER_SECOND", "NETHICAL_PEAK_REQUESTS_PER_SECOND", "NETHICAL_MAX_CONCURRENT_AGENTS"],
        NoEffect("capacity is given by limits: use `nethical limit set`"),
    ),
    (
        &[
            "NETHICAL_MAX_ACTIONS_STORED",
            "NETHICAL_ENABLE_COMPRESSION",
            "NETHICAL_COMPRESSION_LEVEL",
            "NETHICAL_HOT_STORAGE_DAYS",
            "NETHICAL_WARM_STORAGE_DAYS",
            "NETHICAL_COLD_STORAGE_DAYS",
            "NETHICAL_ENABLE_STORAGE_TIERING",
        ],
        NoEffect("audit segments move by age: audit.warm_after_s, audit.cold_after_s and audit.archive_after_s"),
    ),
    (&["NETHICAL_ENABLE_QUOTA"], AlwaysOn("limits")),
    (&["NETHICAL_ENABLE_QUARANTINE"], AlwaysOn("holds")),
    (&["NETHICAL_ENABLE_MERKLE", "NETHICAL_ENABLE_MERKLE_ANCHORING"], AlwaysOn("the Merkle log")),
    (&["NETHICAL_METRICS_ENABLED"], AlwaysOn("/metrics")),
    (&["NETHICAL_HEALTH_CHECK_ENABLED"], AlwaysOn("/livez and /readyz")),
    (&["NETHICAL_ENABLE_ENCRYPTION"], AlwaysOn("TLS between nodes and sealing of bodies")),
    (
        &[
            "NETHICAL_ENABLE_OTEL",
            "OTEL_EXPORTER",
            "OTEL_EXPORTER_OTLP_ENDPOINT",
            "OTEL_SERVICE_NAME",
            "OTEL_RESOURCE_ATTRIBUTES",
        ],
        NoEffect("metrics are at /metrics, and traces go to traces.otlp_url"),
    ),
    (
        &[
            "NETHICAL_ENABLE_PERFORMANCE_OPTIMIZATION",
            "NETHICAL_WORKER_THREADS",
            "NETHICAL_DB_POOL_SIZE",
            "NETHICAL_CACHE_SIZE_MB",
            "NETHICAL_BATCH_SIZE",
        ],
        NoEffect("pools, caches and threads size themselves here"),
    ),
    (
        &["NETHICAL_ENABLE_ANOMALY_DETECTION"],
        NoEffect("what is usual for an agent is always watched (docs/behaviour.md)"),
    ),
    (&["NETHICAL_ENABLE_SLA_MONITORING"], AlwaysOn("`nethical stats sla`")),
    (
        &[
            "NETHICAL_ENABLE_ML_BLENDING",
            "NETHICAL_ENABLE_ML_SHADOW",
            "NETHICAL_ENABLE_SHADOW_MODE",
            "NETHICAL_RISK_DECAY_RATE",
            "NETHICAL_RULE_WEIGHT",
            "NETHICAL_ML_WEIGHT",
            "NETHICAL_LOW_CONFIDENCE_THRESHOLD",
            "NETHICAL_ANOMALY_SEQUENCE_THRESHOLD",
            "NETHICAL_ANOMALY_WINDOW_SIZE",
        ],
        NoEffect("detectors and risk are integers fixed per release; see `nethical tenant put --model-blending`"),
    ),
    (
        &["NETHICAL_ENABLE_ETHICAL_TAXONOMY", "NETHICAL_ENABLE_TAXONOMY"],
        NoEffect("there always is a taxonomy; taxonomy.file names another one than the built-in"),
    ),
    (
        &[
            "NETHICAL_AUTO_ESCALATE_ON_BLOCK",
            "NETHICAL_AUTO_ESCALATE_ON_LOW_CONFIDENCE",
            "NETHICAL_ENABLE_AUTO_ESCALATION",
        ],
        NoEffect("escalation is a policy's @verdict(\"escalate\")"),
    ),
    (&["NETHICAL_ENABLE_POLICY_DIFF"], NoEffect("policies are content-addressed; compare the texts")),
    (&["NETHICAL_EPSILON"], NoEffect("each export names its epsilon, and a limit is the budget (docs/privacy.md)")),
    (&["NETHICAL_ENABLE_RTBF", "NETHICAL_ENABLE_DSR"], AlwaysOn("finding and erasing a person's records")),
    (
        &["NETHICAL_ENABLE_DATA_MINIMIZATION"],
        NoEffect("tenants say how long records stay: `nethical tenant put --retention`"),
    ),
    (&["NETHICAL_ENABLE_PIA_LOGGING"], AlwaysOn("the audit trail")),
    (&["NETHICAL_COMPLIANCE_REQUIREMENTS"], NoEffect("compliance follows from the residency")),
    (
        &["NETHICAL_HEALTH_CHECK_INTERVAL", "HEALTH_CHECK_INTERVAL_SECONDS"],
        NoEffect("health is computed when it is asked"),
    ),
    (&["NETHICAL_METRICS_PORT"], NoEffect("metrics are served by the HTTP listener")),
    (
        &[
            "NETHICAL_REDIS_URL",
            "NETHICAL_REDIS_MAX_CONNECTIONS",
            "NETHICAL_REDIS_TIMEOUT",
            "REDIS_HOST",
            "REDIS_PORT",
            "REDIS_DB",
            "REDIS_TTL_SECONDS",
        ],
        NoEffect("there is no Redis here: quotas live in the cluster's own replicated ledger"),
    ),
    (&["LOG_DESTINATION", "LOG_FILE"], NoEffect("logs go to standard error; let the service manager keep them")),
    (&["ENABLE_FAILOVER"], AlwaysOn("failover")),
    (&["FAILOVER_REGIONS"], NoEffect("failover is by quorum among [[peers]], never by a list of other regions")),
];

/// Variables of the command line, which are not settings of a node.
const CLIENT_VARIABLES: [&str; 3] = ["NETHICAL_ENDPOINT", "NETHICAL_CA", "NETHICAL_TOKEN"];

impl Content {
    /// Adds an env file: `NAME=value` lines, `#` comments, optional quotes and `export`.
    pub fn add_env_file(&mut self, path: &str, text: &str) {
        for (index, line) in text.lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let origin = Origin { place: path.to_owned(), line: Some(index + 1) };
            let line = line.strip_prefix("export ").unwrap_or(line);
            match line.split_once('=') {
                Some((name, value)) => self.add_variable(name.trim(), unquote(value.trim()), origin),
                None => self.problems.push(ConfigProblem::at(
                    Severity::Error,
                    &origin,
                    format!("{line:?} is not NAME=value"),
                )),
            }
        }
    }

    /// Adds the `NETHICAL_*` names of the process environment. Ignores `LOG_LEVEL` and `OTEL_*`,
    /// which belong to other programs.
    pub fn add_environment(&mut self, variables: &[(String, String)]) {
        for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("NETHICAL_")) {
            self.add_variable(name, value, Origin::named(format!("${name}")));
        }
    }

    fn add_variable(&mut self, name: &str, value: &str, origin: Origin) {
        if let Some(key) = KEYS.iter().find(|key| key.variable() == name) {
            return self.settings.push(Setting { key, value: value.to_owned(), origin });
        }
        let warning = match DIALECT.iter().find(|(known, _)| known.contains(&name)).map(|(_, meaning)| *meaning) {
            Some(Sets(path)) => {
                let value = if name.starts_with("LOG_") { value.to_lowercase() } else { value.to_owned() };
                return self.set(path, value, origin);
            }
            Some(TurnsOn(path, on)) if value.eq_ignore_ascii_case("true") => {
                return self.set(path, on.to_owned(), origin);
            }
            Some(TurnsOn(..)) if value.eq_ignore_ascii_case("false") => return,
            Some(TurnsOn(..)) => {
                let message = format!("{name} is neither true nor false");
                return self.problems.push(ConfigProblem::at(Severity::Error, &origin, message));
            }
            Some(AlwaysOn(_)) if value.eq_ignore_ascii_case("true") => return,
            Some(AlwaysOn(what)) => format!("{name} asks to turn off {what}, which is always on here"),
            Some(NoEffect(why)) => format!("{name} has no effect: {why}"),
            None if CLIENT_VARIABLES.contains(&name) => return,
            None => format!("{name} is not known here and has no effect"),
        };
        self.problems.push(ConfigProblem::at(Severity::Warning, &origin, warning));
    }

    fn set(&mut self, path: &str, value: String, origin: Origin) {
        let key = keys::key(path).expect("the dialect names settings of the table only; a test checks it");
        self.settings.push(Setting { key, value, origin });
    }
}

fn unquote(value: &str) -> &str {
    for quote in ['"', '\''] {
        if let Some(inner) = value.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return inner;
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dialect_maps_to_real_settings_and_names_each_key_once() {
        let mut seen = std::collections::BTreeSet::new();
        for (names, meaning) in DIALECT {
            for name in *names {
                assert!(seen.insert(name), "{name} twice");
            }
            if let Sets(path) | TurnsOn(path, _) = meaning {
                assert!(keys::key(path).is_some(), "{path}");
            }
        }
    }

    #[test]
    fn both_dialects_are_read_and_redis_is_ignored_with_a_warning() {
        let text = "# region\nNETHICAL_REGION_ID=eu-west-1\nexport LOG_LEVEL=\"INFO\"\nNETHICAL_ENABLE_MERKLE=true\n\
                    NETHICAL_ENABLE_QUOTA=false\nNETHICAL_REDIS_URL=redis://x\nREDIS_HOST=y\nNETHICAL_NEW_THING=1\nnonsense\n";
        let mut read = Content::default();
        read.add_env_file("eu.env", text);
        let set: Vec<_> = read.settings.iter().map(|setting| (setting.key.path, setting.value.as_str())).collect();
        assert_eq!(set, [("node.region", "eu-west-1"), ("log.level", "info")]);
        let messages: Vec<String> = read.problems.iter().map(ToString::to_string).collect();
        assert!(messages[0].contains("eu.env:5") && messages[0].contains("always on"), "{messages:?}");
        assert!(messages[1].contains("Redis") && messages[2].contains("Redis"), "{messages:?}");
        assert!(messages[3].contains("NETHICAL_NEW_THING is not known"), "{messages:?}");
        assert_eq!(read.problems[4].severity, Severity::Error);
    }

    #[test]
    fn the_process_environment_of_other_programs_is_left_alone() {
        let pairs = [("LOG_LEVEL", "DEBUG"), ("OTEL_EXPORTER", "x"), ("NETHICAL_NODE_ID", "4"), ("NETHICAL_CA", "f")];
        let mut read = Content::default();
        read.add_environment(&pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(read.settings.len(), 1);
        assert!(read.problems.is_empty(), "{:?}", read.problems);
    }
}
