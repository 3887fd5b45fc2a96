apiVersion: 1
providers:
  - {name: kv, type: file, options: {path: /rules}}
