{{/* Rejects invalid values before Helm changes anything. This template creates no resources. */}}
{{- $name := .Release.Name }}
{{- $first := int .Values.first }}
{{- $nodes := int .Values.nodes }}
{{- if not .Values.image.repository }}
  {{- fail "image.repository is missing: build an image with deploy/Dockerfile and set this value to its repository" }}
{{- end }}
{{- if or (lt $first 1) (lt $nodes 1) }}
  {{- fail "first and nodes must be 1 or more" }}
{{- end }}
{{- if and .Values.bootstrap (gt $first 1) }}
  {{- fail "only the release with node 1 can bootstrap a cluster: set bootstrap=false" }}
{{- end }}
{{- if eq .Values.partOf $name }}
  {{- fail "partOf must name a different release: leave it empty in the cluster's first release" }}
{{- end }}
{{- range $path, $_ := .Values.settings }}
  {{- if and (regexMatch "^(node|home|tls|keys|cluster)\\." $path) (ne $path "cluster.replace_after_s") }}
    {{- fail (printf "settings: %s cannot be overridden, because the chart or each node's config.toml sets it" $path) }}
  {{- end }}
{{- end }}

{{/* The remaining checks query the Kubernetes API, so `helm template` skips them. */}}
{{- if lookup "v1" "Namespace" "" .Release.Namespace }}
  {{- if and .Values.partOf (not (lookup "v1" "Service" .Release.Namespace .Values.partOf)) }}
    {{- fail (printf "partOf: %s is not the first release of a cluster in this namespace" .Values.partOf) }}
  {{- end }}
  {{- $secret := include "nethical.secret" . }}
  {{- $files := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
  {{- range $id := untilStep $first (int (add $first $nodes)) 1 }}
    {{- if not (hasKey $files (printf "node-%d.config.toml" $id)) }}
      {{- fail (printf "secret %s has no files for node %d: see the chart's README.md, \"Bootstrap a cluster\" and \"Add nodes\"" $secret $id) }}
    {{- end }}
  {{- end }}
  {{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec | default dict }}
  {{- if and $running.ordinals (ne (int $running.ordinals.start) $first) }}
    {{- fail "first cannot be changed: to run other node ids, install another release with partOf" }}
  {{- end }}
  {{- if and $running.replicas (gt (int $running.replicas) $nodes) }}
    {{- range $id := untilStep (int (add $first $nodes)) (int (add $first $running.replicas)) 1 }}
      {{- if hasKey $files (printf "node-%d.config.toml" $id) }}
        {{- fail (printf "node %d may still hold data: run `nethical node leave`, and then remove its files from secret %s; see the chart's README.md, \"Remove nodes\"" $id $secret) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
