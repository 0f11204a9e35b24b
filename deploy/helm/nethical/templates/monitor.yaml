{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "nethical.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The rules in deploy/alerts.yml expect the job name `nethical`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "nethical.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: health
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}
