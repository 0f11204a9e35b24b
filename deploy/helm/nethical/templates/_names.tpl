{{/* Selector labels for this release's pods. A StatefulSet's selector is immutable. */}}
{{- define "nethical.selector" -}}
app.kubernetes.io/name: nethical
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* DNS domain of the pods. */}}
{{- define "nethical.domain" -}}
{{ .Values.domain | default (printf "%s-peers" .Release.Name) }}
{{- end }}

{{/* Common labels for the resources in this release. */}}
{{- define "nethical.labels" -}}
{{ include "nethical.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Name of the secret that contains the files from `nethical init`. */}}
{{- define "nethical.secret" -}}
{{ .Values.secret | default .Release.Name }}
{{- end }}

{{/* Name of the service account of the nodes. */}}
{{- define "nethical.account" -}}
{{ .Values.serviceAccount.existing | default .Release.Name }}
{{- end }}

{{/* URL scheme of the nodes' HTTP listeners. */}}
{{- define "nethical.scheme" -}}
{{ ternary "https" "http" .Values.tls }}
{{- end }}

{{/* Formats a setting as a string. Helm parses numbers as floats and would otherwise print 1e+09. */}}
{{- define "nethical.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . | toString | quote }}
{{- end }}
