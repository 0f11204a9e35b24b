{{- $secret := include "nethical.secret" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ int .Values.nodes }}
  # Each pod's ordinal is its node id.
  ordinals:
    start: {{ int .Values.first }}
  # Nodes need each other to become ready, so they must start in parallel.
  podManagementPolicy: Parallel
  # Give a restarted node time to undrain itself before the next node is drained.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "nethical.selector" . | nindent 6 }}
  template:
    metadata:
      # Omit version labels, so that a new chart version alone does not restart the nodes.
      labels:
        {{- include "nethical.selector" . | nindent 8 }}
        app.kubernetes.io/part-of: {{ include "nethical.cluster" . }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "nethical.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 30 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{- include "nethical.clusterSelector" . | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.machines }}
          labelSelector:
            matchLabels: {{- include "nethical.clusterSelector" . | nindent 14 }}
      initContainers:
        # A node overwrites its keyring, so it needs a writable copy of the file from the secret.
        - name: keyring
          image: &image {{ include "nethical.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, -ec]
          args:
            - |
              cd /var/lib/nethical
              test -e keyring || { install -m 600 "/etc/nethical/node-$ID.keyring" new && mv new keyring; }
          env:
            - &id
              name: ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          resources:
            requests: { cpu: 10m, memory: 16Mi }
            limits: { memory: 64Mi }
          securityContext: {{- include "nethical.locked" . | nindent 12 }}
          volumeMounts: &mounts
            - name: files
              mountPath: /etc/nethical
              readOnly: true
            - name: data
              mountPath: /var/lib/nethical
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      containers:
        - name: node
          image: *image
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [node, --config, /etc/nethical/node-$(ID).config.toml]
          env:
            - *id
            - { name: NETHICAL_NODE_DATA_DIR, value: /var/lib/nethical/data }
            # The preStop hook drains the node, and that state persists across a restart.
            - { name: NETHICAL_NODE_UNDRAIN_ON_START, value: "true" }
            # Use a separate port, so that client traffic cannot delay probes.
            - { name: NETHICAL_LISTEN_HEALTH, value: "[::]:8080" }
            - { name: NETHICAL_CLUSTER_BOOTSTRAP, value: {{ .Values.bootstrap | quote }} }
            - { name: NETHICAL_TLS_HTTP, value: {{ .Values.tls | quote }} }
            - { name: NETHICAL_TLS_CA, value: /etc/nethical/node-$(ID).ca.pem }
            - { name: NETHICAL_TLS_CERT, value: /etc/nethical/node-$(ID).cert.pem }
            - { name: NETHICAL_TLS_KEY, value: /etc/nethical/node-$(ID).key.pem }
            - { name: NETHICAL_KEYS_KEK, value: /etc/nethical/node-$(ID).kek }
            - { name: NETHICAL_KEYS_KEYRING, value: /var/lib/nethical/keyring }
            {{- include "nethical.settings" . | trim | nindent 12 }}
            # These variables configure CLI commands in the container, such as the preStop hook.
            - { name: NETHICAL_ENDPOINT, value: "{{ include "nethical.scheme" . }}://127.0.0.1:8000" }
            - { name: NETHICAL_CA, value: /etc/nethical/node-$(ID).ca.pem }
            - name: NETHICAL_TOKEN
              valueFrom:
                secretKeyRef: { name: {{ $secret }}, key: admin-token }
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: http, containerPort: 8000 }
            - { name: quic, containerPort: 9000, protocol: UDP }
            - { name: health, containerPort: 8080 }
            - { name: peer, containerPort: 9100, protocol: UDP }
          # At startup, a node replays its log, which can take minutes after a crash.
          startupProbe:
            httpGet: { path: /livez, port: health }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: health }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec:
                command: [sh, -c, 'exec nethical node drain "$ID" --wait={{ int .Values.drainSeconds }}s']
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "nethical.locked" . | nindent 12 }}
          volumeMounts: *mounts
      volumes:
        - name: files
          secret:
            secretName: {{ $secret }}
            defaultMode: 0440
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
