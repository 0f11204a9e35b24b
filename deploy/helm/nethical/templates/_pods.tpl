{{/* Pod spec fields that all pods share. */}}
{{- define "nethical.pod" -}}
# Service links would add variables such as NETHICAL_PORT, which a node would mistake for settings.
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{/* Security context of every container. */}}
{{- define "nethical.locked" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* Image of every container. */}}
{{- define "nethical.image" -}}
{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{/* Converts the `settings` value to environment variables. */}}
{{- define "nethical.settings" -}}
{{- range $path, $value := .Values.settings }}
- { name: NETHICAL_{{ $path | replace "." "_" | upper }}, value: {{ include "nethical.text" $value }} }
{{- end }}
{{- end }}
