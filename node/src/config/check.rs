//! Validates settings against each other and builds the [`NodeConfig`]. All conflicts are reported
//! in one pass.

use nethical_cluster::control::state::contact::admission_bound;
use nethical_os::objects::StoreLocation;
use nethical_protocol::detector::DetectorApi;
use nethical_protocol::topology::presets::{ANYWHERE, PRESETS, Residency};

use super::file::Setting;
use super::keys::{self, KEYS, Kind};
use super::{ConfigProblem, NodeConfig, Origin, Severity};

/// Builds the configuration and appends any problems to `problems`. Missing and invalid values are
/// replaced with placeholders, so the result must not be used if an error was reported.
pub fn build(effective: &[Setting], problems: &mut Vec<ConfigProblem>) -> Option<NodeConfig> {
    for key in KEYS.iter().filter(|key| key.required && find(effective, key.path).is_none()) {
        let message =
            format!("{} is missing: {} Set it in the file or with ${}.", key.path, key.meaning, key.env_variable());
        problems.push(ConfigProblem::at(Severity::Error, &Origin::without_line(""), message));
    }
    check_region_residency(effective, problems);
    if ["keys.kek", "keys.kek_command"].iter().all(|path| find(effective, path).is_none()) {
        let message = "keys.kek is missing: set it to the file with the key that decrypts the keyring, or set \
            keys.kek_command";
        problems.push(ConfigProblem::at(Severity::Error, &Origin::without_line(""), message));
    }
    let config = NodeConfig::parse(|path| value_or_placeholder(effective, path))?;
    check_conflicts(&config, effective, problems);
    Some(config)
}

/// Checks that the data residency setting allows this node's region. The regions of other members
/// are not checked, because the setting applies to only one home, not to the whole cluster. Missing
/// and invalid settings are reported elsewhere. If there is no region to check, as in a partial env
/// file, only the names of presets are checked.
pub fn check_region_residency(effective: &[Setting], problems: &mut Vec<ConfigProblem>) {
    let Some(residency) = find_valid(effective, "home.residency") else { return };
    let Some(region) = find_valid(effective, "node.region") else {
        problems.extend(unknown_preset_warning(residency));
        return;
    };
    if let Err(reason) = residency.value.parse::<Residency>().and_then(|allowed| allowed.check_region(&region.value)) {
        problems.push(ConfigProblem::at(Severity::Refusal, &residency.origin, format!("this node's region {reason}")));
    }
}

/// Returns a warning if the residency contains an upper-case name that is not a preset. Such a name
/// is a valid region name, but was probably meant as a preset.
fn unknown_preset_warning(residency: &Setting) -> Option<ConfigProblem> {
    let presets = PRESETS.map(|(name, _)| name);
    let is_upper_case = |entry: &str| entry.contains(char::is_uppercase) && !entry.contains(char::is_lowercase);
    let entry =
        residency.value.split(',').map(str::trim).find(|entry| is_upper_case(entry) && !presets.contains(entry))?;
    let message = format!(
        "{entry} is not a data residency preset, so only a region with that name matches it; the presets are {}",
        presets.join(", ")
    );
    Some(ConfigProblem::at(Severity::Warning, &residency.origin, message))
}

/// Reports settings that are valid on their own, but are unsafe or conflict with other settings.
fn check_conflicts(config: &NodeConfig, effective: &[Setting], problems: &mut Vec<ConfigProblem>) {
    // Do not report a conflict for a setting that is missing or invalid. Such a setting has already
    // been reported, and its value in `config` is only a placeholder.
    let mut add_problem = |severity, path: &str, message: &str| {
        if let Some(setting) = find_valid(effective, path) {
            problems.push(ConfigProblem::at(severity, &setting.origin, message));
        }
    };

    if config.replicas.is_multiple_of(2) {
        let message = "use an odd number of replicas: for example, 4 replicas tolerate only one failure, the same as 3";
        add_problem(Severity::Warning, "cluster.replicas", message);
    }
    if config.election_min_ms >= config.election_max_ms {
        add_problem(Severity::Error, "raft.election_min_ms", "election_min_ms must be below election_max_ms");
    }
    // A node refuses all credentials once it has lost contact with the control group for
    // `admission_bound()`, so that group must replace a failed leader in less time. The sum below
    // estimates the outage: the old leader's lease, one election timeout, one heartbeat, and the
    // time to fetch the group's state.
    let outage_ms = 2 * config.election_max_ms + config.heartbeat_ms + 1_500;
    if u128::from(outage_ms) > admission_bound().as_millis() {
        let message = "election_max_ms is so high that all nodes may refuse API keys and tokens while a failed \
            leader is being replaced";
        add_problem(Severity::Warning, "raft.election_max_ms", message);
    }
    if config.heartbeat_ms * 2 > config.election_min_ms {
        let message = "heartbeat_ms must be at most half of election_min_ms, or healthy leaders will be replaced";
        add_problem(Severity::Error, "raft.heartbeat_ms", message);
    }

    let offloads = config.cold_after_s > 0 || config.archive_after_s > 0;
    if config.backup.is_some() && offloads && config.warm_after_s == 0 {
        let message = "warm_after_s = 0 also disables the cold and archive tiers, because audit segments reach them \
            only through the warm tier";
        add_problem(Severity::Warning, "audit.warm_after_s", message);
    }
    if config.backup.is_none() && (config.backup_keys.is_some() || !config.backup_homes.is_empty()) {
        let path = if config.backup_keys.is_some() { "backup.keys_url" } else { "backup.home_urls" };
        add_problem(Severity::Error, path, "this setting requires backup.url; without it, nothing is backed up");
    }
    if config.backup.is_none() && config.restored.is_some() {
        add_problem(Severity::Warning, "cluster.restored", "a restored cluster needs backup.url for its first start");
    }
    if matches!(&config.backup, Some(StoreLocation::Directory(dir)) if dir.starts_with(&config.data_dir)) {
        add_problem(Severity::Error, "backup.url", "the backup must be outside the data directory");
    }

    if (1..=86_400).contains(&config.clock_jump_max_s) {
        let message = "clock_jump_max_s must be 0 or above 86400: an idle partition writes a timestamp only once a \
            day, and a lower value would mistake that gap for a clock jump";
        add_problem(Severity::Error, "cluster.clock_jump_max_s", message);
    }

    if let Some(detector) = config.detector() {
        if detector.api == DetectorApi::Tei && detector.labels.is_empty() {
            let message = "detector.api = \"tei\" needs detector.labels: name the classifier's labels that indicate a \
                problem, such as INJECTION";
            add_problem(Severity::Error, "detector.api", message);
        }
        if !config.home().allows(&detector.region) {
            let message = "detector.region is unset or outside home.residency, so every scan for this region's \
                partitions will fail";
            add_problem(Severity::Warning, "detector.url", message);
        }
    }

    if config.quic_listen == config.peer_listen {
        add_problem(Severity::Error, "listen.peer", "listen.quic and listen.peer are the same address");
    }
    if config.console_listen.is_some_and(|address| !address.ip().is_loopback() || !config.has_http_tls) {
        add_problem(Severity::Error, "listen.console", "this setting requires a loopback address and tls.http = true");
    }
    if config.has_http_tls && find(effective, "tls.http_cert").is_some() != find(effective, "tls.http_key").is_some() {
        add_problem(Severity::Error, "tls.http", "set both tls.http_cert and tls.http_key, or neither");
    }
    // A missing admin token is only a warning here, because the service's environment may provide
    // the token that the file omits. A joining node inherits the token's digest.
    let unprotected = unprotected_listener(config).filter(|_| config.join_token.is_none());
    for (path, message) in unprotected.into_iter().chain(exposed_credentials(config)) {
        add_problem(Severity::Warning, path, &message);
    }
}

/// Checks whether credentials can be intercepted. Returns the path of the setting and a warning.
fn exposed_credentials(config: &NodeConfig) -> Option<(&'static str, String)> {
    let address = config.http_listen;
    (!config.has_http_tls && !address.ip().is_loopback()).then(|| {
        let advice = "set tls.http = true, unless a proxy or service mesh encrypts this traffic";
        ("listen.http", format!("listen.http is {address}, so credentials cross the network in plaintext: {advice}"))
    })
}

/// Checks for a listener on a non-loopback address in a cluster without an admin token, which
/// prevents the node from starting. Returns the path of the listener's setting and an error
/// message.
pub fn unprotected_listener(config: &NodeConfig) -> Option<(&'static str, String)> {
    let listeners = [("listen.http", config.http_listen), ("listen.quic", config.quic_listen)];
    let (path, address) = listeners.into_iter().find(|(_, address)| !address.ip().is_loopback())?;
    let advice = "set listener.admin_token ($NETHICAL_LISTENER_ADMIN_TOKEN), or listen on 127.0.0.1";
    let message =
        format!("{path} is {address}, which other machines can reach, but the cluster has no admin token: {advice}");
    config.admin_token.is_none().then_some((path, message))
}

/// Returns the value of a setting as a string. A missing or invalid value is replaced with a
/// placeholder, so that the other settings can still be checked.
fn value_or_placeholder(effective: &[Setting], path: &str) -> Option<String> {
    if let Some(setting) = find_valid(effective, path) {
        return Some(setting.value.clone());
    }
    let key = keys::key(path)?;
    Some(match (key.default, key.kind) {
        (Some(default), _) => default.to_owned(),
        (None, Kind::Integer(min, _)) if key.required => min.to_string(),
        (None, Kind::Regions) => ANYWHERE.to_owned(),
        (None, _) => String::new(),
    })
}

fn find<'s>(effective: &'s [Setting], path: &str) -> Option<&'s Setting> {
    effective.iter().find(|setting| setting.key.path == path)
}

fn find_valid<'s>(effective: &'s [Setting], path: &str) -> Option<&'s Setting> {
    find(effective, path).filter(|setting| setting.validation_error().is_none())
}
