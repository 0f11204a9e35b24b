{{- $scaling := .Values.autoscaling }}
{{- $running := dict }}
{{- if $scaling.enabled }}
  {{- $running = (lookup "nethical.io/v1alpha1" "NethicalCluster" .Release.Namespace .Release.Name).spec | default dict }}
{{- end }}
# The desired number of nodes. The operator resizes the StatefulSet to match it.
apiVersion: nethical.io/v1alpha1
kind: NethicalCluster
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  # An upgrade keeps the size that the autoscaler has chosen.
  replicas: {{ max (int $running.replicas) (int .Values.nodes) }}
  minReplicas: {{ int .Values.minNodes }}
  region: {{ .Values.region | quote }}
  domain: {{ include "nethical.domain" . }}
{{- if $scaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: nethical.io/v1alpha1, kind: NethicalCluster, name: {{ .Release.Name }} }
  minReplicas: {{ int .Values.nodes }}
  maxReplicas: {{ int $scaling.maxNodes }}
  metrics:
    {{- with $scaling.cpuPercent }}
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: {{ int . }} } }
    {{- end }}
    {{- with $scaling.queueDepth }}
    - type: Pods
      pods:
        metric: { name: nethical_queue_depth }
        target: { type: AverageValue, averageValue: {{ int . | quote }} }
    {{- end }}
  behavior:
    # Every change moves data, so shrink only after the load has been low for a while.
    scaleDown: { stabilizationWindowSeconds: {{ int $scaling.scaleDownAfterSeconds }} }
{{- end }}
