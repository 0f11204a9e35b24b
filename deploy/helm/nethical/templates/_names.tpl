{{/* Selector labels for this release's pods. A StatefulSet's selector is immutable. */}}
{{- define "nethical.selector" -}}
app.kubernetes.io/name: nethical
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Name of the cluster's first release, which owns the resources that all releases share. */}}
{{- define "nethical.cluster" -}}
{{ .Values.partOf | default .Release.Name }}
{{- end }}

{{/* Selector labels for the pods of all releases in a cluster. */}}
{{- define "nethical.clusterSelector" -}}
app.kubernetes.io/name: nethical
app.kubernetes.io/part-of: {{ include "nethical.cluster" . }}
{{- end }}

{{/* Common labels for the resources in this release. */}}
{{- define "nethical.labels" -}}
{{ include "nethical.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Name of the secret that contains the files of all nodes. */}}
{{- define "nethical.secret" -}}
{{ .Values.secret | default (include "nethical.cluster" .) }}
{{- end }}

{{/* Name of the service account that all pods in a cluster use. */}}
{{- define "nethical.account" -}}
{{ .Values.serviceAccount.existing | default (include "nethical.cluster" .) }}
{{- end }}

{{/* URL scheme of the nodes' HTTP listeners. */}}
{{- define "nethical.scheme" -}}
{{ ternary "https" "http" .Values.tls }}
{{- end }}

{{/* Formats a setting as a string. Helm parses numbers as floats and would otherwise print 1e+09. */}}
{{- define "nethical.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . | toString | quote }}
{{- end }}
