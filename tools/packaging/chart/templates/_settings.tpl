{{- /* The configuration file of a broker: (dict "root" $ "broker" 0). */ -}}
{{- define "millrace.settings" -}}
{{- $values := .root.Values }}
{{- $voters := list }}
{{- range $founder := until (int $values.founders) }}
{{- $voters = append $voters (printf "%d@%s:9644" $founder (include "millrace.host" (dict "root" $.root "broker" $founder))) }}
{{- end }}
{{- $settings := dict
    "node.id" .broker
    "controller.quorum.voters" (join "," $voters)
    "advertised.quic" (printf "%s:9644" (include "millrace.host" .))
    "advertised.listeners" (include "millrace.advertised" .)
    "tls.certificate.file" (printf "/certs/broker-%d-cert.pem" .broker)
    "tls.key.file" "/key.pem"
    "tls.ca.file" "/certs/ca.pem"
    "data.dir" "/var/lib/millrace/data"
    "http" "0.0.0.0:9645"
    "shard.pinned" false }}
{{- with $values.racks }}
{{- $_ := set $settings "broker.rack" (index . $.broker) }}
{{- end }}

{{- $directories := list (get $values.settings "data.dir" | default (get $settings "data.dir")) }}
{{- range $volume := untilStep 1 (int $values.storage.volumes) 1 }}
{{- $directories = append $directories (printf "/var/lib/millrace-%d/data" $volume) }}
{{- $_ := set $settings "data.dirs" (join "," $directories) }}
{{- end }}
{{- range $name, $value := $values.bucket }}
{{- if and $value (eq $name "secret") }}
{{- $_ := set $settings "remote.storage.credentials" "file:/bucket/credentials" }}
{{- else if $value }}
{{- $_ := set $settings (printf "remote.storage.%s" $name) $value }}
{{- end }}
{{- end }}

{{- if $values.internal.protocol }}
{{- $listeners := "INTERNAL://:9092" }}
{{- $advertised := printf "INTERNAL://%s" (include "millrace.advertised" .) }}
{{- $protocols := printf "INTERNAL:%s" $values.internal.protocol }}
{{- if $values.external.protocol }}
{{- $listeners = printf "%s,EXTERNAL://:9094" $listeners }}
{{- $advertised = printf "%s,EXTERNAL://%s" $advertised (index $values.external.addresses .broker) }}
{{- $protocols = printf "%s,EXTERNAL:%s" $protocols $values.external.protocol }}
{{- end }}
{{- $_ := set $settings "listeners" $listeners }}
{{- $_ := set $settings "advertised.listeners" $advertised }}
{{- $_ := set $settings "listener.security.protocol.map" $protocols }}
{{- $_ := set $settings "inter.broker.listener.name" "INTERNAL" }}
{{- end }}
{{- range $name, $listener := pick $values "internal" "external" }}
{{- if $listener.tlsSecret }}
{{- $_ := set $settings (printf "listener.name.%s.ssl.keystore.location" $name) (printf "/tls/%s/tls.crt" $name) }}
{{- $_ := set $settings (printf "listener.name.%s.ssl.keystore.key.file" $name) (printf "/tls/%s/tls.key" $name) }}
{{- end }}
{{- end }}

{{- if $values.https.enabled }}
{{- $_ := set $settings "https.enable" true }}
{{- end }}
{{- if $values.https.tlsSecret }}
{{- $_ := set $settings "https.certificate.file" "/tls/https/tls.crt" }}
{{- $_ := set $settings "https.key.file" "/tls/https/tls.key" }}
{{- end }}

{{- /* The names are quoted because one may be the prefix of another. */}}
{{- range $name, $value := mergeOverwrite $settings $values.settings }}
{{ quote $name }} = {{ if kindIs "float64" $value }}{{ int64 $value }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{- end }}
