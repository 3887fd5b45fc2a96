{{- define "kv.selector" -}}
{app.kubernetes.io/name: kv, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{- define "kv.tlsSecret" }}{{ .Values.tls.secret | default (print .Release.Name "-tls") }}{{ end }}
{{- define "kv.rootSecret" }}{{ .Values.root.secret | default (print .Release.Name "-root") }}{{ end }}

{{/* The addresses of the first pods, with commas. Takes the context and their number. */}}
{{- define "kv.addresses" -}}
{{- $name := (first .).Release.Name }}
{{- range $at := until (int (last .)) }}{{ if $at }},{{ end }}{{ $name }}-{{ add1 $at }}.{{ $name }}-peers:7101{{ end }}
{{- end }}

{{/* The names under which clients ask, with commas. */}}
{{- define "kv.hosts" -}}
{{- $full := print .Release.Name "." .Release.Namespace -}}
{{ .Release.Name }},{{ $full }},{{ $full }}.svc,{{ $full }}.svc.cluster.local
{{- end }}

{{- define "kv.podDomain" }}{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc{{ end }}

{{/* Empty if disabled. After `helm upgrade --reuse-values` from an older chart, `etcd` has no defaults. */}}
{{- define "kv.etcdPort" }}{{ if (.Values.etcd).enabled }}{{ .Values.etcd.port | default 2379 }}{{ end }}{{ end }}

{{- define "kv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "kv.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/*
A pod that runs `kv` once. Takes the context as `top`, the `words`, the `login` (node or root), and perhaps the `claim`
of backups. An `early` pod starts even if the secrets do not exist yet.
*/}}
{{- define "kv.client" -}}
{{- $isNode := eq .login "node" -}}
{{ include "kv.pod" .top }}
restartPolicy: Never
containers:
  - name: kv
    {{- include "kv.container" .top | nindent 4 }}
    command: {{ prepend .words "kv" | toJson }}
    env:
      - {name: KV_ENDPOINTS, value: "{{ .top.Release.Name }}:7101"}
      {{- if .top.Values.tls.enabled }}
      - {name: KV_TLS, value: /login}
      {{- if not $isNode }}
      - {name: KV_USER, value: root}
      - {name: KV_SECRET_FILE, value: /login/password}
      {{- end }}
      {{- end }}
    volumeMounts:
      - {name: login, mountPath: /login, readOnly: true}
      {{- if .claim }}
      - {name: backups, mountPath: /backups}
      {{- end }}
volumes:
  - name: login
    {{- if .top.Values.tls.enabled }}
    projected:
      defaultMode: 288
      sources:
        - secret:
            name: {{ include "kv.tlsSecret" .top }}
            optional: {{ .early | default false }}
            {{- if not $isNode }}
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
        - secret:
            name: {{ include "kv.rootSecret" .top }}
            optional: {{ .early | default false }}
            items: [{key: password, path: password}]
    {{- else }}
    emptyDir: {}
    {{- end }}
  {{- if .claim }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ .claim | quote }}}}
  {{- end }}
{{- end }}
