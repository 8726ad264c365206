{{- if .Values.monitoring }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  # The alerts depend on this job name.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "millrace.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- with .Values.scraping.credentials }}
      basicAuth:
        username: {name: {{ . | quote }}, key: username}
        password: {name: {{ . | quote }}, key: password}
      {{- end }}
      {{- if .Values.https.enabled }}
      scheme: https
      tlsConfig:
        {{- if .Values.scraping.tlsConfig }}
        {{- toYaml .Values.scraping.tlsConfig | nindent 8 }}
        {{- else if .Values.https.tlsSecret }}
        {{- fail "scraping.tlsConfig must name the CA and the serverName of https.tlsSecret" }}
        {{- else }}
        serverName: {{ include "millrace.name" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ .Values.certificates }}, key: ca.pem}
        {{- end }}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
