apiVersion: v2
name: bramble
description: A key-value store with Raft and the API of etcd, for small machines
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">= 1.25.0-0"
keywords: [etcd, raft, key-value]
