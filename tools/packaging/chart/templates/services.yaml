{{- $root := . }}
{{- $name := include "millrace.name" . }}
# The bootstrap service for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  # A broker with one lagging replica is not ready, but still serves clients.
  publishNotReadyAddresses: true
  selector: {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: quic, port: 9644, targetPort: quic, protocol: UDP}
---
# Gives each broker a DNS name that the other brokers can resolve before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: quic, port: 9644, targetPort: quic, protocol: UDP}
    - {name: http, port: 9645, targetPort: http}
{{- range $broker, $address := .Values.external.addresses }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $broker }}-external
  labels: {{- include "millrace.labels" $root | nindent 4 }}
  {{- with $root.Values.external.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $root.Values.external.type }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $broker }}
  ports:
    - name: kafka
      port: {{ last (splitList ":" $address) }}
      targetPort: {{ if $root.Values.external.protocol }}external{{ else }}kafka{{ end }}
      {{- if eq $root.Values.external.type "NodePort" }}
      nodePort: {{ last (splitList ":" $address) }}
      {{- end }}
{{- end }}
