apiVersion: v2
name: raftkv
description: A replicated key-value store with etcd's API
type: application
version: 0.3.0
appVersion: 0.3.0
# The pods use the sleep action of lifecycle hooks.
kubeVersion: ">=1.30.0-0"
