{{- /* A rollback runs the hooks of an old revision, which cannot know how many nodes there will be by then. */}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 999 }}
{{- $hooks := ternary "pre-upgrade,pre-rollback" "pre-rollback" (gt (int $present) (int .Values.replicas)) }}
{{- $staying := include "kv.addresses" (list . .Values.replicas) | splitList "," }}
{{- $words := concat (list "cluster" "shrink-to" "--timeout" "60") $staying -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-shrink
  annotations: {helm.sh/hook: {{ quote $hooks }}, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 2
  template:
    spec:
      {{- include "kv.client" (dict "top" . "login" "node" "words" $words) | nindent 6 }}
