//! Homes in the administration API.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::control::Redaction;
use crate::settings::privacy::PrivacyMode;
use crate::status::HomeStatus;
use crate::topology::home::{HomeSpec, SurvivalGoal};

operations! {
    "administration";

    /// List the homes with their settings, their partitions and the failures that they survive.
    ListHomes: GET "/v1/homes" -> HomeList, Read in cluster;

    /// Create a home.
    ///
    /// Tenants can use it once it has a partition. Refused if its region has no nodes, or if the
    /// nodes cannot meet its residency or its survival goal. A home is never removed.
    CreateHome: POST "/v1/homes" body: Json HomeSpec, -> HomeStatus, Operate in cluster;

    /// Change the settings of a home.
    ///
    /// The audit trail records the change, and replicas move by themselves. Refused if it would
    /// narrow the residency, or if the nodes cannot meet the survival goal.
    ChangeHome: PUT "/v1/homes/{name}" (name: String) body: Json HomeChange, -> HomeStatus, Operate in cluster;
}

/// The homes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeList {
    /// The homes, in the order of their creation.
    pub homes: Vec<HomeStatus>,
}

/// New settings of a home. An absent setting keeps its value.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HomeChange {
    /// The failure that it must survive.
    pub survive: Option<SurvivalGoal>,
    /// Regions that its records never leave, with all that it has now. Empty for any.
    pub residency: Option<Vec<String>>,
    /// Least redaction of the actions that are stored from now on.
    pub storage_redaction: Option<Redaction>,
    /// Privacy mode of the tenants that are created there from now on.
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
