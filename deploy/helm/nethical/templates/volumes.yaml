{{/*
A node's zone is fixed in its configuration, so its pod must stay in that zone. The StatefulSet
adopts these claims by name, and Kubernetes schedules each pod in the zone of its volume.
*/}}
{{- $classes := .Values.storage.zoneClassNames }}
{{- $first := int .Values.first }}
{{- if $classes }}
{{- range $at := until (int .Values.nodes) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $.Release.Name }}-{{ add $first $at }}
  labels: {{- include "nethical.selector" $ | nindent 4 }}
  annotations:
    # Keep the volume when the release is uninstalled, as a StatefulSet does with its own claims.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: {{ index $classes (mod $at (len $classes)) }}
  resources:
    requests:
      storage: {{ $.Values.storage.size }}
{{- end }}
{{- end }}
