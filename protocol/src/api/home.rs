//! Administration API for homes.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::{ControlAck, Redaction};
use crate::settings::privacy::PrivacyMode;
use crate::settings::tiers::TierSchedule;
use crate::status::HomeStatus;
use crate::topology::home::{HomeSpec, SurvivalGoal};

operations! {
    "administration";

    /// List the homes (named sets of partitions) with their settings, their partitions and the
    /// failures that they can survive.
    ListHomes: GET "/v1/homes" -> HomeList, Read in cluster;

    /// Create a home, a named set of partitions that is led from one region.
    ///
    /// Tenants can use the home once it has a partition. The request is refused if the home's
    /// region has no nodes, or if the nodes cannot satisfy the home's requirements for data
    /// residency and fault tolerance.
    CreateHome: POST "/v1/homes" body: Json HomeSpec, -> HomeStatus, Operate in cluster;

    /// Change the settings of a home (a named set of partitions).
    ///
    /// The change is recorded in the audit trail, and replicas move automatically. The request is
    /// refused if the home has stored data outside the new residency, or if the nodes cannot provide
    /// the requested replicas or fault tolerance.
    ChangeHome: PUT "/v1/homes/{name}" (name: String) body: Json HomeChange, -> HomeStatus, Operate in cluster;

    /// Delete a home (a named set of partitions) that no tenant uses.
    ///
    /// Its partitions are deleted from the nodes and from the backup, including the audit records of
    /// its former tenants. The home is not created again automatically. A cluster's only home cannot
    /// be deleted.
    DeleteHome: DELETE "/v1/homes/{name}" (name: String) -> ControlAck, Operate in cluster;
}

/// The homes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeList {
    /// The homes, in order of creation.
    pub homes: Vec<HomeStatus>,
}

/// New settings for a home. Omitted settings are left unchanged.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeChange {
    /// The region to which the leaders of the home's partitions move. The residency must allow it.
    pub region: Option<String>,
    /// The failure that the home must tolerate: the loss of a zone or the loss of a region.
    pub survive: Option<SurvivalGoal>,
    /// The number of replicas of each partition: 3, 5 or 7.
    pub replicas: Option<u32>,
    /// The regions that the home's records must stay in. It must include every region in which they have
    /// been stored. An empty list allows any region.
    pub residency: Option<Vec<String>>,
    /// The minimum level of redaction for actions stored from now on.
    pub storage_redaction: Option<Redaction>,
    /// The privacy mode for the statistics of tenants that are created in this home from now on.
    pub privacy_mode: Option<PrivacyMode>,
    /// Age in seconds at which audit log files move to the warm tier. 0 disables the tier.
    pub warm_after_s: Option<u64>,
    /// Age in seconds at which audit log files move to the cold tier. 0 disables the tier.
    pub cold_after_s: Option<u64>,
    /// Age in seconds at which audit log files move to the archive tier. 0 disables the tier.
    pub archive_after_s: Option<u64>,
    /// Whether tenants may use the home even if its residency leaves it with a single replica.
    pub allow_unreplicated: Option<bool>,
}

impl HomeChange {
    /// Returns the settings of a home after this change.
    pub fn apply_to(self, old: HomeSpec) -> HomeSpec {
        HomeSpec {
            region: self.region.unwrap_or(old.region),
            allow_unreplicated: self.allow_unreplicated.unwrap_or(old.allow_unreplicated),
            survive: self.survive.or(old.survive),
            replicas: self.replicas.or(old.replicas),
            residency: self.residency.unwrap_or(old.residency),
            storage_redaction: self.storage_redaction.unwrap_or(old.storage_redaction),
            privacy_mode: self.privacy_mode.unwrap_or(old.privacy_mode),
            tiers: TierSchedule {
                warm_after_s: self.warm_after_s.unwrap_or(old.tiers.warm_after_s),
                cold_after_s: self.cold_after_s.unwrap_or(old.tiers.cold_after_s),
                archive_after_s: self.archive_after_s.unwrap_or(old.tiers.archive_after_s),
            },
            ..old
        }
    }
}
