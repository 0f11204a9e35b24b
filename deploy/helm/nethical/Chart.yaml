apiVersion: v2
name: nethical
description: Authorizes each action of an AI agent before it runs, and records it in an audit trail.
type: application
version: 0.1.0
appVersion: 0.1.0
# The chart needs StatefulSet start ordinals and the pod index label.
kubeVersion: ">=1.28.0-0"
