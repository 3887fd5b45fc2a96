{{- /* What is made here is kept through upgrades, and beyond an uninstall as the volumes are. */}}
{{- /* It is immutable because `helm template` generates new values each time, which would lock everybody out. */}}
{{- if .Values.tls.enabled }}
{{- $names := concat (list "kv-node" "localhost") (include "kv.hosts" . | splitList ",") }}
{{- /* The pods' names are always included, so that the etcd port can be enabled later. */}}
{{- $names = append $names (print "*." (include "kv.podDomain" .)) }}
{{- if and .Values.tls.issuer .Values.tls.secret }}
{{- fail "set either tls.issuer or tls.secret" }}
{{- else if .Values.tls.issuer }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}
spec:
  secretName: {{ include "kv.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuer }}
  dnsNames: {{ toJson $names }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA}
{{- else if not .Values.tls.secret }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ include "kv.tlsSecret" . }}
  annotations: {helm.sh/resource-policy: keep}
{{- with lookup "v1" "Secret" .Release.Namespace (include "kv.tlsSecret" .) }}
immutable: {{ .immutable | default false }}
data: {{ toJson .data }}
{{- else }}
immutable: true
{{- $authority := genCA (print "kv authority " (randAlphaNum 8)) 3650 }}
{{- $own := genSignedCert "kv-node" (list "127.0.0.1") $names 3650 $authority }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $own.Cert }}
  tls.key: {{ b64enc $own.Key }}
{{- end }}
{{- end }}
{{- if not .Values.root.secret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kv.rootSecret" . }}
  annotations: {helm.sh/resource-policy: keep}
{{- with lookup "v1" "Secret" .Release.Namespace (include "kv.rootSecret" .) }}
immutable: {{ .immutable | default false }}
data: {{ toJson .data }}
{{- else }}
immutable: true
data: {password: {{ randAlphaNum 32 | b64enc }}}
{{- end }}
{{- end }}
{{- end }}
