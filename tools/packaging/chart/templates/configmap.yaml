{{- include "millrace.checks" . }}
{{- $root := . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
data:
{{- range $broker := until (int .Values.brokers) }}
  {{ include "millrace.name" $root }}-{{ $broker }}.toml: |
    {{- include "millrace.settings" (dict "root" $root "broker" $broker) | trim | nindent 4 }}
{{- end }}
