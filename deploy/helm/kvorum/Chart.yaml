apiVersion: v2
name: kvorum
description: A replicated key-value store with etcd's v3 API, without an operator
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
annotations:
  licenses: MIT OR Apache-2.0
