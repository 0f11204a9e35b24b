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
  {{- $status := (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).status | default dict }}
  {{- if and (lt (int $status.readyReplicas) (int $status.replicas)) (not .Values.upgradeUnready) }}
    {{- fail "a pod is not ready, so restarting another one could stop the cluster: wait, or set upgradeUnready=true" }}
  {{- end }}
  {{- $secret := include "nethical.secret" . }}
  {{- $files := (lookup "v1" "Secret" .Release.Namespace $secret).data | default dict }}
  {{- range list "admin-token" "ca.pem" }}
    {{- if not (hasKey $files .) }}
      {{- fail (printf "secret %s has no %s: see \"Bootstrap a cluster\" in the chart's README.md" $secret .) }}
    {{- end }}
  {{- end }}
{{- end }}
