{{- include "millrace.checks" . }}
{{- $name := include "millrace.name" . }}
{{- $tlsSecrets := dict "internal" .Values.internal.tlsSecret "external" .Values.external.tlsSecret "https" .Values.https.tlsSecret }}
{{- /* A change of the pod template restarts all brokers, so it does not depend on their exact number:
the checksum covers the founders, and the Secret's files are listed in blocks of 16 brokers. */}}
{{- $slots := until (int (mul (div (add .Values.brokers 15) 16) 16)) }}
{{- $shared := list }}
{{- range $broker := until (int .Values.founders) }}
{{- $shared = append $shared (include "millrace.settings" (dict "root" $ "broker" $broker)) }}
{{- end }}
{{- /* Other files of the Secret that a setting names. */}}
{{- $files := list "ca.pem" }}
{{- range $value := .Values.settings }}
{{- if and (hasPrefix "/certs/" (toString $value)) (not (regexMatch "^/certs/broker-[0-9]+-cert.pem$" (toString $value))) }}
{{- $files = append $files (base $value) }}
{{- end }}
{{- end }}
{{- $suffixes := list "" }}
{{- range $volume := untilStep 1 (int .Values.storage.volumes) 1 }}
{{- $suffixes = append $suffixes (printf "-%d" $volume) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.brokers }}
  serviceName: {{ $name }}-brokers
  # With ordered startup, the first broker would wait for a quorum forever.
  podManagementPolicy: Parallel
  # Restarts one broker at a time, after the previous one has caught up and leads again.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "millrace.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "millrace.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ join "" $shared | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      # The variables of a Service named kafka or millrace would look like broker settings.
      enableServiceLinks: false
      # Allows time to transfer leaderships and complete requests in flight.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{- toYaml .Values.seccompProfile | nindent 10 }}
      topologySpreadConstraints:
        {{- range $key := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "millrace.selector" $ | nindent 14 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: millrace
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MILLRACE_CONFIG
              value: /etc/millrace/$(POD).toml
            - name: MILLRACE_CLUSTER_ID
              valueFrom: {secretKeyRef: {name: {{ .Values.certificates }}, key: cluster-id}}
            {{- if not .Values.racks }}
            - name: MILLRACE_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- if .Values.caBundle.configMap }}
            - name: SSL_CERT_FILE
              value: /trust/{{ .Values.caBundle.key }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            {{- if .Values.external.protocol }}
            - {name: external, containerPort: 9094}
            {{- end }}
            - {name: quic, containerPort: 9644, protocol: UDP}
            - {name: http, containerPort: 9645}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Rolling restarts and node drains wait for this probe.
          readinessProbe:
            httpGet: {path: "/readyz?in-sync", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            {{- range $suffixes }}
            - {name: data{{ . }}, mountPath: /var/lib/millrace{{ . }}}
            {{- end }}
            - {name: config, mountPath: /etc/millrace, readOnly: true}
            - {name: certificates, mountPath: /certs, readOnly: true}
            - {name: keys, mountPath: /key.pem, subPathExpr: $(POD).pem, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range $use, $secret := $tlsSecrets }}
            {{- if $secret }}
            - {name: tls-{{ $use }}, mountPath: /tls/{{ $use }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.caBundle.configMap }}
            - {name: trust, mountPath: /trust, readOnly: true}
            {{- end }}
            {{- if (.Values.bucket).secret }}
            - {name: bucket-credentials, mountPath: /bucket, readOnly: true}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        # Kubernetes updates these files when the certificates are renewed.
        - name: certificates
          secret:
            secretName: {{ .Values.certificates }}
            defaultMode: 0440
            optional: true
            items:
              {{- range $file := uniq $files }}
              - {key: {{ $file | quote }}, path: {{ $file | quote }}}
              {{- end }}
              {{- range $broker := $slots }}
              - {key: broker-{{ $broker }}-cert.pem, path: broker-{{ $broker }}-cert.pem}
              {{- end }}
        # The container mounts only its own file of this volume.
        - name: keys
          secret:
            secretName: {{ .Values.certificates }}
            defaultMode: 0440
            optional: true
            items:
              {{- range $broker := $slots }}
              - {key: broker-{{ $broker }}-key.pem, path: {{ $name }}-{{ $broker }}.pem}
              {{- end }}
        - name: tmp
          emptyDir: {}
        {{- range $use, $secret := $tlsSecrets }}
        {{- if $secret }}
        - name: tls-{{ $use }}
          secret: {secretName: {{ $secret | quote }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- with .Values.caBundle.configMap }}
        - name: trust
          configMap: {name: {{ . | quote }}}
        {{- end }}
        {{- with (.Values.bucket).secret }}
        - name: bucket-credentials
          secret: {secretName: {{ . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $suffixes }}
    - metadata:
        name: data{{ . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.storage.size }}
    {{- end }}
