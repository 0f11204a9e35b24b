{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "nethical.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Allow the pods of all releases, because they may belong to the same cluster. Nodes
    # authenticate each other with certificates.
    - ports:
        - { port: peer, protocol: UDP }
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: nethical
        {{- with .Values.networkPolicy.peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    - ports:
        - { port: health, protocol: TCP }
      {{- with .Values.networkPolicy.monitoring }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - { port: http, protocol: TCP }
        - { port: quic, protocol: UDP }
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: nethical-operator
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
