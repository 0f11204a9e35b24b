# Installs the Helm chart, together with the secret that contains the files from `nethical init`.

terraform {
  # Write-only attributes need version 1.11.
  required_version = ">= 1.11"

  required_providers {
    helm       = { source = "hashicorp/helm", version = "~> 3.1" }
    kubernetes = { source = "hashicorp/kubernetes", version = "~> 3.1" }
  }
}

locals {
  files = [
    "admin-token", "recovery-key", "ca/ca.pem",
    "node-1/config.toml", "node-1/keyring", "node-1/kek", "node-1/data/initial-members.json",
  ]
}

resource "kubernetes_secret_v1" "cluster" {
  metadata {
    name      = var.name
    namespace = var.namespace
  }

  # A write-only attribute keeps the cluster's keys out of the state.
  binary_data_wo = {
    for path in local.files : basename(path) => sensitive(filebase64("${var.cluster_dir}/${path}"))
  }
  binary_data_wo_revision = var.secret_revision
}

resource "helm_release" "cluster" {
  name      = var.name
  namespace = var.namespace
  chart     = "${path.module}/../helm/nethical"
  # An upgrade drains and restarts one node at a time.
  timeout = 1800

  values = [
    yamlencode(var.values),
    yamlencode({
      image  = { repository = var.image_repository }
      region = var.region
      secret = kubernetes_secret_v1.cluster.metadata[0].name
    }),
  ]
}
