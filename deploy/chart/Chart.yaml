apiVersion: v2
name: kv
description: A replicated key-value store with strictly serializable transactions
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.31.0-0"
