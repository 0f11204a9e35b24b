{{/* Rejects invalid values before Helm changes anything. This template creates no resources. */}}
{{- if not .Values.image.repository }}
  {{- fail "image.repository is missing: build an image with deploy/Dockerfile and set this value to its repository" }}
{{- end }}
{{- if not .Values.region }}
  {{- fail "region is missing: set it to the region that you passed to `nethical init`" }}
{{- end }}
{{- if lt (int .Values.nodes) (max 1 (int .Values.minNodes)) }}
  {{- fail "nodes must be at least minNodes, and at least 1" }}
{{- end }}
{{- if and .Values.tlsSecret (not .Values.tls) }}
  {{- fail "tlsSecret has no effect with tls=false: remove one of the two values" }}
{{- end }}
{{- range $path, $_ := .Values.settings }}
  {{- if and (regexMatch "^(node|home|join|tls|keys|cluster)\\." $path) (ne $path "cluster.replace_after_s") }}
    {{- fail (printf "settings: %s cannot be overridden, because the chart or `nethical init` sets it" $path) }}
  {{- end }}
{{- end }}

{{/* These checks query the Kubernetes API, so `helm template` skips them. */}}
{{- if lookup "v1" "Namespace" "" .Release.Namespace }}
  {{- /* The StatefulSet would restart another pod regardless, and a partition could lose its quorum. */}}
  {{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- if and $set (not .Values.upgradeUnready) }}
    {{- /* The StatefulSet's own status is not used, because it counts a terminating pod as ready. */}}
    {{- range $index := until (int $set.spec.replicas) }}
      {{- $name := printf "%s-%d" $.Release.Name (add1 $index) }}
      {{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
      {{- $ready := false }}
      {{- range dig "status" "conditions" list $pod }}
        {{- if eq .type "Ready" }}{{ $ready = eq .status "True" }}{{ end }}
      {{- end }}
      {{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $pod) }}
        {{- fail (printf "pod %s is not ready, so restarting another one could stop the cluster: wait, or set upgradeUnready=true" $name) }}
      {{- end }}
    {{- end }}
    {{- range dig "status" "conditions" list (lookup "nethical.io/v1alpha1" "NethicalCluster" .Release.Namespace .Release.Name) }}
      {{- if eq .reason "Replicating" }}
        {{- fail "replicas are moving, so restarting a pod could stop the cluster: wait, or set upgradeUnready=true" }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $secret := include "nethical.secret" . }}
  {{- $files := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
  {{- range list "admin-token" "ca.pem" }}
    {{- if not (hasKey $files .) }}
      {{- fail (printf "secret %s has no %s: see \"Bootstrap a cluster\" in the chart's README.md" $secret .) }}
    {{- end }}
  {{- end }}
{{- end }}
