# Made by deploy/render. It needs the secrets kv-tls and kv-root; see docs/operating/deployment.md.
---
# Source: kv/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
  ports:
    - {name: main, port: 7101}
    - {name: admin, port: 7100}
    - {name: redis, port: 6379}
    - {name: http, port: 7180}
---
# Source: kv/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kv-peers
spec:
  clusterIP: None
  # The founders find each other before any is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
  ports:
    - {name: main, port: 7101}
---
# Source: kv/templates/nodes.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
---
# Source: kv/templates/nodes.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  replicas: 3
  serviceName: kv-peers
  ordinals: {start: 1}
  # No founder is ready before all run.
  podManagementPolicy: Parallel
  # A node that is ready may still be catching up.
  minReadySeconds: 3
  selector:
    matchLabels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
            - weight: 50
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: "kv"}
      containers:
        - name: node
          image: "kv:0.4.0"
          imagePullPolicy: IfNotPresent
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: KV_NODE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # The name of a pod leads to its old address for as long as a cache keeps it.
            - {name: KV_NODE_ADVERTISE, value: "$(POD_IP):7101"}
            - {name: KV_NODE_FOUNDERS, value: "kv-1.kv-peers:7101,kv-2.kv-peers:7101,kv-3.kv-peers:7101"}
            - {name: KV_NODE_JOIN, value: "kv:7101,kv-peers:7101"}
            - {name: KV_NODE_DATA_DIR, value: "/data/node"}
            - {name: KV_NODE_MEMORY, value: "1GiB"}
            - {name: KV_NODE_REDIS, value: "0.0.0.0:6379"}
            - {name: KV_NODE_HTTP, value: "0.0.0.0:7180"}
            - {name: KV_NODE_HTTP_HOST, value: "kv,kv.default,kv.default.svc,kv.default.svc.cluster.local"}
            - {name: KV_NODE_TLS, value: /tls}
            - {name: KV_TLS, value: /tls}
          ports:
            - {name: main, containerPort: 7101}
            - {name: admin, containerPort: 7100}
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 7180}
          # The ports open when the data directory has been read.
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            periodSeconds: 1
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          # Equal volumes fill up together, and clients must still reach the pods to read and delete.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=has_disk_space", port: admin, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {"limits":{"memory":"2Gi"},"requests":{"cpu":"250m","memory":"1Gi"}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - {name: tls, secret: {secretName: kv-tls, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "10Gi"}}
---
# Source: kv/templates/first-user.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: kv-first-user
spec:
  # A Job is immutable, so it must be gone before `kubectl apply` brings another version of it.
  ttlSecondsAfterFinished: 600
  template:
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      restartPolicy: Never
      containers:
        - name: kv
          image: "kv:0.4.0"
          imagePullPolicy: IfNotPresent
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          command: ["kv","user","add","root","--role","admin","--password-file","/login/password","--if-missing","--timeout","300"]
          env:
            - {name: KV_ENDPOINTS, value: "kv:7101"}
            - {name: KV_TLS, value: /login}
          volumeMounts:
            - {name: login, mountPath: /login, readOnly: true}
      volumes:
        - name: login
          projected:
            defaultMode: 288
            sources:
              - secret:
                  name: kv-tls
                  optional: false
              - secret:
                  name: kv-root
                  optional: false
                  items: [{key: password, path: password}]
