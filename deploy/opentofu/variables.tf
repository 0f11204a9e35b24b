# The inputs of the module. README.md has an example.

variable "name" {
  description = "Name of the Helm release and of its secret."
  type        = string
}

variable "namespace" {
  description = "An existing namespace that contains only this cluster."
  type        = string
}

variable "region" {
  description = "Region of the nodes, as passed to `nethical init`."
  type        = string
}

variable "cluster_dir" {
  description = "Path of the cluster directory that `nethical init` created."
  type        = string
}

variable "image_repository" {
  description = "Repository of an image that was built with deploy/Dockerfile."
  type        = string
}

variable "values" {
  description = "Other values of the chart. They are stored in the state, so do not include secrets."
  type        = any
  default     = {}
}

variable "secret_revision" {
  description = "Increase this number to write the files in cluster_dir to the secret again."
  type        = number
  default     = 1
}
