//! Administration API for homes. A home is a named set of partitions with a leader region, a
//! residency and a survival goal.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::Redaction;
use crate::settings::privacy::PrivacyMode;
use crate::status::HomeStatus;
use crate::topology::home::{HomeSpec, SurvivalGoal};

operations! {
    "administration";

    /// List the homes with their settings, their partitions and the failures that they can survive.
    ListHomes: GET "/v1/homes" -> HomeList, Read in cluster;

    /// Create a home.
    ///
    /// Tenants can use the home once it has a partition. The request is refused if the home's
    /// region has no nodes, or if the nodes cannot satisfy its residency or survival goal. A home
    /// cannot be removed.
    CreateHome: POST "/v1/homes" body: Json HomeSpec, -> HomeStatus, Operate in cluster;

    /// Change the settings of a home.
    ///
    /// The change is recorded in the audit trail, and replicas move automatically. The request is
    /// refused if it would narrow the residency, or if the nodes cannot satisfy the survival goal.
    ChangeHome: PUT "/v1/homes/{name}" (name: String) body: Json HomeChange, -> HomeStatus, Operate in cluster;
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
    /// The survival goal: the failure, of a zone or a region, that the home must tolerate.
    pub survive: Option<SurvivalGoal>,
    /// The regions that the home's records must stay in. The list must include all currently
    /// allowed regions. An empty list allows any region.
    pub residency: Option<Vec<String>>,
    /// The minimum level of redaction for actions stored from now on.
    pub storage_redaction: Option<Redaction>,
    /// The privacy mode for tenants created in this home from now on.
    pub privacy_mode: Option<PrivacyMode>,
}

impl HomeChange {
    /// Returns the settings of a home after this change.
    pub fn applied_to(self, old: HomeSpec) -> HomeSpec {
        HomeSpec {
            survive: self.survive.or(old.survive),
            residency: self.residency.unwrap_or(old.residency),
            storage_redaction: self.storage_redaction.unwrap_or(old.storage_redaction),
            privacy_mode: self.privacy_mode.unwrap_or(old.privacy_mode),
            ..old
        }
    }
}
