{{- if not .Values.partOf }}
# For clients: any node that is ready, of any release of the cluster.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "nethical.clusterSelector" . | nindent 4 }}
  ports:
    - { name: http, port: 8000, targetPort: http }
    - { name: quic, port: 9000, targetPort: quic, protocol: UDP }
{{- end }}
---
# For the nodes, and for Prometheus: names of single pods. Nodes must find each other before they
# are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "nethical.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nethical.selector" . | nindent 4 }}
  ports:
    - { name: http, port: 8000, targetPort: http }
    - { name: health, port: 8080, targetPort: health }
    - { name: peer, port: 9100, targetPort: peer, protocol: UDP }
