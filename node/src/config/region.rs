//! The regions and residency policies of this release. All others are refused.
//!
//! A policy lists the regions that may hold a cluster's data. A member outside that list prevents
//! the start. (The older system treated an unknown policy as the most permissive one.)

/// The ten regions, in the order in which `nethical dev` uses them.
pub const REGIONS: [&str; 10] = [
    "us-east-1",
    "eu-west-1",
    "ap-south-1",
    "us-west-2",
    "ca-central-1",
    "sa-east-1",
    "eu-central-1",
    "me-south-1",
    "ap-northeast-1",
    "ap-southeast-1",
];

/// A residency policy.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
pub struct ResidencyPolicy {
    /// Name of the policy in configuration files.
    pub name: &'static str,
    /// Regions in which members of the cluster may be.
    pub regions: &'static [&'static str],
    /// Days after which the policy's law lets decisions be dropped. Advice for operators; not
    /// enforced here.
    pub retention_days: u32,
    /// Regulations that the policy covers, for reports.
    pub tags: &'static [&'static str],
}

impl ResidencyPolicy {
    /// Returns true if a member may be in `region`.
    pub fn allows(&self, region: &str) -> bool {
        self.regions.contains(&region)
    }
}

const US: &[&str] = &["us-east-1", "us-west-2"];
const EU: &[&str] = &["eu-west-1", "eu-central-1"];

/// All policies. `US_CCPA`, `AI_ACT` and `GLOBAL_DEFAULT` allow transfers across borders; the
/// others do not.
pub const POLICIES: [ResidencyPolicy; 11] = [
    policy("GLOBAL_DEFAULT", &REGIONS, 365, &["basic_safety"]),
    policy("US_CCPA", &REGIONS, 90, &["CCPA", "consumer_privacy"]),
    policy("AI_ACT", &REGIONS, 180, &["AI_ACT", "high_risk_ai", "transparency"]),
    policy("EU_GDPR", EU, 30, &["GDPR", "data_protection", "right_to_erasure"]),
    policy("EU_STRICT", EU, 30, &["GDPR", "EU_AI_ACT", "GERMAN_BDSG"]),
    policy("US_WEST", US, 90, &["US_FEDERAL", "CCPA"]),
    policy("CANADA_STRICT", &["ca-central-1"], 90, &["CANADA_PIPEDA", "QUEBEC_LAW_25"]),
    policy("BRAZIL_STRICT", &["sa-east-1"], 90, &["BRAZIL_LGPD", "LATAM_PRIVACY"]),
    policy("MIDDLE_EAST_STRICT", &["me-south-1"], 90, &["UAE_PDPL", "SAUDI_PDPL", "BAHRAIN_PDPL"]),
    policy("JAPAN_STRICT", &["ap-northeast-1"], 90, &["JAPAN_APPI", "APAC_PRIVACY"]),
    policy("SINGAPORE", &["ap-southeast-1"], 90, &["SINGAPORE_PDPA", "APAC_PRIVACY"]),
];

const fn policy(
    name: &'static str,
    regions: &'static [&'static str],
    retention_days: u32,
    tags: &'static [&'static str],
) -> ResidencyPolicy {
    ResidencyPolicy { name, regions, retention_days, tags }
}

/// Finds the policy with exactly this name.
pub fn residency(name: &str) -> Option<&'static ResidencyPolicy> {
    POLICIES.iter().find(|policy| policy.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_names_known_regions_only() {
        for policy in &POLICIES {
            assert!(!policy.regions.is_empty(), "{}", policy.name);
            assert!(policy.regions.iter().all(|region| REGIONS.contains(region)), "{}", policy.name);
        }
    }

    #[test]
    fn strict_policies_keep_data_inside_and_unknown_names_are_nobody() {
        assert!(!residency("EU_GDPR").expect("known").allows("us-east-1"));
        assert!(residency("EU_GDPR").expect("known").allows("eu-central-1"));
        assert!(residency("GLOBAL_DEFAULT").expect("known").allows("me-south-1"));
        assert_eq!(residency("eu_gdpr"), None);
        assert_eq!(residency("MARS_STRICT"), None);
    }
}
