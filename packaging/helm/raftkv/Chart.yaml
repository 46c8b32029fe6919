apiVersion: v2
name: raftkv
description: A replicated key-value store that also serves Redis and etcd clients
type: application
version: 0.11.0
appVersion: "0.11.0"
# The nodes' preStop hook uses the `sleep` action, because the image has no shell.
kubeVersion: ">=1.30.0-0"
