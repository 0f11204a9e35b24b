{{/* Labels by which this release's pods are found. They can never change. */}}
{{- define "nethical.selector" -}}
app.kubernetes.io/name: nethical
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Name of the release that has what all releases of a cluster share. */}}
{{- define "nethical.cluster" -}}
{{ .Values.partOf | default .Release.Name }}
{{- end }}

{{/* Labels by which the pods of all releases of a cluster are found. */}}
{{- define "nethical.clusterSelector" -}}
app.kubernetes.io/name: nethical
app.kubernetes.io/part-of: {{ include "nethical.cluster" . }}
{{- end }}

{{/* Labels of everything in this release. */}}
{{- define "nethical.labels" -}}
{{ include "nethical.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Secret with the files of all nodes. */}}
{{- define "nethical.secret" -}}
{{ .Values.secret | default (include "nethical.cluster" .) }}
{{- end }}

{{/* Service account of all pods of a cluster. */}}
{{- define "nethical.account" -}}
{{ .Values.serviceAccount.existing | default (include "nethical.cluster" .) }}
{{- end }}

{{/* Scheme of the nodes' HTTP listeners. */}}
{{- define "nethical.scheme" -}}
{{ ternary "https" "http" .Values.tls }}
{{- end }}

{{/* A setting as text. Helm reads numbers as floats, and would write large ones as 1e+09. */}}
{{- define "nethical.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . | toString | quote }}
{{- end }}
