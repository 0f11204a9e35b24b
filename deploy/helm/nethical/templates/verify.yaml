{{- if .Values.backupVerify.enabled }}
{{- $verify := .Values.backupVerify }}
# Verifies the backup using only the files in the secret, as a restore would. The job does not need
# a running node or a node's volume.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup-verify
  labels: {{- include "nethical.labels" . | nindent 4 }}
spec:
  schedule: {{ $verify.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      # Stop a hung run so that it does not block the next one.
      activeDeadlineSeconds: 43200
      template:
        metadata:
          # Use a different name label, so that services and the disruption budget do not treat this
          # pod as a node.
          labels:
            app.kubernetes.io/name: nethical-backup-verify
            app.kubernetes.io/instance: {{ .Release.Name }}
            {{- with .Values.podLabels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ include "nethical.account" . }}
          automountServiceAccountToken: false
          {{- include "nethical.pod" . | nindent 10 }}
          containers:
            - name: verify
              image: {{ include "nethical.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [backup, verify, --config, /etc/nethical/config.toml, --recovery-key, /etc/nethical/recovery-key]
              env:
                - { name: TMPDIR, value: /scratch }
                {{- include "nethical.settings" . | trim | nindent 16 }}
                {{- with .Values.env }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              resources: {{- toYaml $verify.resources | nindent 16 }}
              securityContext: {{- include "nethical.locked" . | nindent 16 }}
              volumeMounts:
                - { name: files, mountPath: /etc/nethical, readOnly: true }
                - { name: scratch, mountPath: /scratch }
                {{- with .Values.volumeMounts }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
          volumes:
            # The configuration and keys of the first node, and the recovery key, which nodes do not mount.
            - name: files
              secret:
                secretName: {{ include "nethical.secret" . }}
                defaultMode: 0440
                items:
                  {{- range list "config.toml" "kek" "keyring" "recovery-key" }}
                  - { key: {{ . }}, path: {{ . }} }
                  {{- end }}
            - name: scratch
              emptyDir: { sizeLimit: {{ $verify.scratchSize }} }
            {{- with .Values.volumes }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
{{- end }}
