apiVersion: v2
name: pinion
description: A Redis-compatible cache, as a single server or as a cluster with replicas
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.27.0-0"
keywords: [cache, redis, memcached]
