{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {{ include "kv.selector" . }}
  ingress:
    - from: {{ prepend .Values.networkPolicy.from (dict "podSelector" dict) | toJson }}
{{- end }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {{ include "kv.selector" . }}
  podMetricsEndpoints:
    - port: admin
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig: {serverName: kv-node, ca: {secret: {name: {{ include "kv.tlsSecret" . }}, key: ca.crt}}}
      authorization:
        credentials: {name: {{ required "podMonitor.secret is needed with TLS" .Values.podMonitor.secret }}, key: token}
      {{- end }}
{{- end }}
