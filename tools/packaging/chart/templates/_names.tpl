{{- /* What a release's objects are called: `millrace` for a release of that name, else `RELEASE-millrace`. */ -}}
{{- define "millrace.name" -}}
{{- if contains "millrace" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-millrace{{ end }}
{{- end }}

{{- /* By these a StatefulSet finds its pods; they can never change. */ -}}
{{- define "millrace.selector" -}}
app.kubernetes.io/name: millrace
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "millrace.labels" -}}
{{ include "millrace.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The host of a broker inside the cluster: (dict "root" $ "broker" 0). */ -}}
{{- define "millrace.host" -}}
{{- $name := include "millrace.name" .root -}}
{{ $name }}-{{ .broker }}.{{ $name }}-brokers.{{ .root.Release.Namespace }}.svc
{{- end }}

{{- /* The address that a broker advertises on port 9092. */ -}}
{{- define "millrace.advertised" -}}
{{- if and .root.Values.external.addresses (not .root.Values.external.protocol) }}
{{- index .root.Values.external.addresses .broker }}
{{- else }}
{{- include "millrace.host" . }}:9092
{{- end }}
{{- end }}
