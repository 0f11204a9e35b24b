{{- if not .Values.partOf }}
# Kubernetes drains machines one node of the cluster after the other.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "nethical.clusterSelector" . | nindent 6 }}
{{- end }}
