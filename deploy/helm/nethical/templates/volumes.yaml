{{/*
A node's zone is in its files and never changes, so its pod must stay there. The StatefulSet takes
these claims by their names, and each pod follows its disk.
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
    # Like the claims of a StatefulSet, a disk outlives its pod and the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: {{ index $classes (mod $at (len $classes)) }}
  resources:
    requests:
      storage: {{ $.Values.storage.size }}
{{- end }}
{{- end }}
