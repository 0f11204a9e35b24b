//! The custom resource `NethicalCluster`. Its schema is in `deploy/helm/nethical/crds`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use serde::{Deserialize, Serialize};

/// The desired state of a cluster.
#[derive(Debug, Clone, CustomResource, Serialize, Deserialize)]
#[kube(group = "nethical.io", version = "v1alpha1", kind = "NethicalCluster", namespaced)]
#[kube(status = "Status", schema = "disabled")]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// Number of nodes.
    pub replicas: u32,
    /// Region of the nodes.
    pub region: String,
    /// DNS domain of the pods. The node in the pod `zoo-4` has the host name `zoo-4.DOMAIN`.
    pub domain: String,
}

/// The observed state of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// Number of pods, including those whose nodes are still joining or leaving.
    pub replicas: u32,
    /// Number of ready pods.
    pub ready_replicas: u32,
    /// Label selector of the pods, from which an autoscaler reads its metrics.
    pub selector: String,
    /// The condition `Ready`.
    pub conditions: Vec<Condition>,
}
