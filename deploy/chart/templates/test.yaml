{{- $words := splitList " " "verify --seconds 10 --timeout 60" -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  annotations: {helm.sh/hook: test}
spec:
  {{- include "kv.client" (dict "top" . "login" "root" "words" $words) | nindent 2 }}
