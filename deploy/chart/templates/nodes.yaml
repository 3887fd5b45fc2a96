{{- if lt (int .Values.replicas) (int .Values.founders) }}
{{- fail "replicas is below founders; a new cluster of one node needs founders=1 too" }}
{{- end }}
{{- if and (eq (int .Values.founders) 1) (gt (int .Values.replicas) 1) (ne (toString .Values.options.bootstrap) "false") }}
{{- fail "a cluster with founders=1 starts with replicas=1; to grow it, upgrade with options.bootstrap=false, and then raise replicas" }}
{{- end }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  ordinals: {start: 1}
  # No bootstrap node becomes ready until all of them are running.
  podManagementPolicy: Parallel
  # A node that is ready may still be catching up.
  minReadySeconds: 3
  selector:
    matchLabels: {{ include "kv.selector" . }}
  template:
    metadata:
      labels: {{ include "kv.selector" . }}
    spec:
      {{- include "kv.pod" . | nindent 6 }}
      {{- with .Values.backup.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # Keeps the numbers of pods per zone even.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "kv.selector" . }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 50
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{ include "kv.selector" $ }}
            {{- end }}
      containers:
        - name: node
          {{- include "kv.container" . | nindent 10 }}
          {{- with .Values.backup.secret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: KV_NODE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- if .Values.backup.serviceAccount }}
            - {name: KV_S3_USE_IAM_ROLE, value: "true"}
            {{- end }}
            {{- if not (hasKey .Values.options "zone") }}
            # Empty, and so ignored, unless Kubernetes copies this label from the machine to the pod.
            - {name: KV_NODE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- end }}
            # DNS caches can still resolve a pod's name to its old address.
            - {name: KV_NODE_ADVERTISE, value: "$(POD_IP)"}
            # An empty host stands for IPv4 and IPv6.
            - {name: KV_NODE_LISTEN, value: ":7101"}
            - {name: KV_NODE_ADMIN, value: ":7100"}
            - {name: KV_NODE_FOUNDERS, value: "{{ include "kv.addresses" (list . .Values.founders) }}"}
            - {name: KV_NODE_JOIN, value: "{{ .Release.Name }}:7101,{{ .Release.Name }}-peers:7101"}
            - {name: KV_NODE_DATA_DIR, value: {{ .Values.dataDir | quote }}}
            - {name: KV_NODE_MEMORY, value: {{ .Values.memory | quote }}}
            - {name: KV_NODE_REDIS, value: ":6379"}
            - {name: KV_NODE_HTTP, value: ":7180"}
            - {name: KV_NODE_HTTP_HOST, value: "{{ include "kv.hosts" . }}"}
            {{- with include "kv.etcdPort" . }}
            - {name: KV_NODE_ETCD, value: ":{{ . }}"}
            # etcd clients verify the host name, and no certificate can list the pod's IP address.
            - {name: KV_NODE_ETCD_ADVERTISE, value: "$(KV_NODE_NAME).{{ include "kv.podDomain" $ }}:{{ . }}"}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: KV_NODE_TLS, value: /tls}
            - {name: KV_TLS, value: /tls}
            {{- if .Values.tls.publicSecret }}
            - {name: KV_NODE_TLS_PUBLIC_CERT, value: /public-tls/tls.crt}
            - {name: KV_NODE_TLS_PUBLIC_KEY, value: /public-tls/tls.key}
            {{- end }}
            {{- else }}
            - {name: KV_NODE_INSECURE, value: "true"}
            {{- end }}
            {{- range $option, $value := .Values.options }}
            - name: KV_NODE_{{ $option | replace "-" "_" | upper }}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
          ports:
            - {name: main, containerPort: 7101}
            - {name: admin, containerPort: 7100}
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 7180}
            {{- with include "kv.etcdPort" . }}
            - {name: etcd, containerPort: {{ . }}}
            {{- end }}
          # The ports open when the data directory has been read.
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 1
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          # Equal volumes fill up together, and clients must still reach the pods to read and delete.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=has_disk_space", port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          # A stopping node refuses new connections, so the Service must drop the pod first.
          lifecycle:
            preStop: {sleep: {seconds: 2}}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- if .Values.tls.publicSecret }}
            - {name: public-tls, mountPath: /public-tls, readOnly: true}
            {{- end }}
      volumes:
        {{- with .Values.tls.publicSecret }}
        - {name: public-tls, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
        - {name: tls, secret: {secretName: {{ include "kv.tlsSecret" . }}, defaultMode: 288}}
            {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.storage.size | quote }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kv.selector" . }}
