apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{ include "kv.selector" . }}
  ports:
    - {name: main, port: 7101}
    - {name: admin, port: 7100}
    - {name: redis, port: 6379}
    - {name: http, port: 7180}
    {{- with include "kv.etcdPort" . }}
    - {name: etcd, port: {{ . }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
spec:
  clusterIP: None
  # Bootstrap nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{ include "kv.selector" . }}
  ports:
    - {name: main, port: 7101}
