# The service for clients. It routes to the ready nodes.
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
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "nethical.selector" . | nindent 4 }}
  ports:
    - { name: http, port: 8000, targetPort: http }
    - { name: quic, port: 9000, targetPort: quic, protocol: UDP }
---
# The headless service that is the seed of every node. It resolves to the ready members.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-join
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "nethical.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 9100, targetPort: peer, protocol: UDP }
---
# The headless service that gives each pod a DNS name, for other nodes and for Prometheus. It
# includes pods that are not ready, because nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "nethical.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {{- include "nethical.selector" . | nindent 4 }}
  ports:
    - { name: http, port: 8000, targetPort: http }
    - { name: health, port: 8080, targetPort: health }
    - { name: peer, port: 9100, targetPort: peer, protocol: UDP }
