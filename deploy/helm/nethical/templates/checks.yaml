{{/* Refuses what cannot work, before anything changes. Makes no object. */}}
{{- $name := .Release.Name }}
{{- $first := int .Values.first }}
{{- $nodes := int .Values.nodes }}
{{- if not .Values.image.repository }}
  {{- fail "image.repository is missing: build an image with deploy/Dockerfile, and name it" }}
{{- end }}
{{- if or (lt $first 1) (lt $nodes 1) }}
  {{- fail "first and nodes must be 1 or more" }}
{{- end }}
{{- if and .Values.bootstrap (gt $first 1) }}
  {{- fail "only the release with node 1 bootstraps a cluster: leave bootstrap out" }}
{{- end }}
{{- if eq .Values.partOf $name }}
  {{- fail "partOf names another release: leave it out in the cluster's first one" }}
{{- end }}
{{- range $path, $_ := .Values.settings }}
  {{- if and (regexMatch "^(node|home|tls|keys|cluster)\\." $path) (ne $path "cluster.replace_after_s") }}
    {{- fail (printf "settings: %s is given by the chart or by each node's files" $path) }}
  {{- end }}
{{- end }}

{{/* `helm template` has no cluster to look at, and skips the rest. */}}
{{- if lookup "v1" "Namespace" "" .Release.Namespace }}
  {{- if and .Values.partOf (not (lookup "v1" "Service" .Release.Namespace .Values.partOf)) }}
    {{- fail (printf "partOf: %s is not the first release of a cluster in this namespace" .Values.partOf) }}
  {{- end }}
  {{- $secret := include "nethical.secret" . }}
  {{- $files := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
  {{- range $id := untilStep $first (int (add $first $nodes)) 1 }}
    {{- if not (hasKey $files (printf "node-%d.config.toml" $id)) }}
      {{- fail (printf "secret %s has no files of node %d: see the chart's README.md, \"Bootstrap a cluster\" and \"Add nodes\"" $secret $id) }}
    {{- end }}
  {{- end }}
  {{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec | default dict }}
  {{- if and $running.ordinals (ne (int $running.ordinals.start) $first) }}
    {{- fail "first never changes: install another release with partOf for other nodes" }}
  {{- end }}
  {{- if and $running.replicas (gt (int $running.replicas) $nodes) }}
    {{- range $id := untilStep (int (add $first $nodes)) (int (add $first $running.replicas)) 1 }}
      {{- if hasKey $files (printf "node-%d.config.toml" $id) }}
        {{- fail (printf "node %d may still hold data: let it leave, and remove its files from secret %s; see the chart's README.md, \"Remove nodes\"" $id $secret) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
