{{- /* Rejects values that contradict each other. */ -}}
{{- define "millrace.checks" -}}
{{- $brokers := int .Values.brokers }}
{{- if lt $brokers (int .Values.founders) }}
{{- fail "founders must not exceed brokers" }}
{{- end }}
{{- range $what, $list := dict "racks" .Values.racks "external.addresses" .Values.external.addresses }}
{{- if and $list (ne (len $list) $brokers) }}
{{- fail (printf "%s must name one for each of the %d brokers, or none" $what $brokers) }}
{{- end }}
{{- end }}
{{- if and .Values.external.protocol (not (and .Values.external.addresses .Values.internal.protocol)) }}
{{- fail "external.protocol must be set together with external.addresses and internal.protocol" }}
{{- end }}
{{- if and .Values.external.addresses .Values.internal.protocol (not .Values.external.protocol) }}
{{- fail "external.protocol must be set if external.addresses and internal.protocol are" }}
{{- end }}
{{- range $name, $listener := pick .Values "internal" "external" }}
{{- if and $listener.tlsSecret (not (hasSuffix "SSL" $listener.protocol)) }}
{{- fail (printf "%s.protocol must be SSL or SASL_SSL if %s.tlsSecret is set" $name $name) }}
{{- end }}
{{- end }}
{{- with .Values.bucket }}
{{- if and .url (eq (empty .secret) (empty .credentials)) }}
{{- fail "bucket.url must be set together with either bucket.secret or bucket.credentials" }}
{{- end }}
{{- if and (not .url) (or .endpoint .region .secret .credentials) }}
{{- fail "bucket.url must be set if another value of bucket is" }}
{{- end }}
{{- end }}
{{- if and .Values.https.tlsSecret (not .Values.https.enabled) }}
{{- fail "https.enabled must be true if https.tlsSecret is set" }}
{{- end }}
{{- end }}
