apiVersion: v2
name: nokv
description: A NoKV cluster with a Redis gateway in every node
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.25.0-0"
