# A cluster as somebody has set it up by hand, with the names and labels that the chart has.
apiVersion: v1
kind: Service
metadata: {name: old}
spec:
  selector: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: old}
  ports: [{name: main, port: 7101}]
---
apiVersion: v1
kind: Service
metadata: {name: old-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: old}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: old}
spec:
  replicas: 3
  serviceName: old-peers
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  selector: {matchLabels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: old}}
  template:
    metadata: {labels: {app.kubernetes.io/name: kv, app.kubernetes.io/instance: old}}
    spec:
      securityContext: {fsGroup: 10001}
      containers:
        - name: node
          image: localhost/kv:2
          env: [{name: ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}]
          args: [start, --id, $(ID), --peers, "1=old-1.old-peers:7101,2=old-2.old-peers:7101,3=old-3.old-peers:7101",
            --listen, "0.0.0.0:7101", --admin, "0.0.0.0:7100", --data-dir, /data/node, --insecure, --auto-upgrade]
          readinessProbe: {httpGet: {path: /readyz, port: 7100}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
