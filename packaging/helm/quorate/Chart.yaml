apiVersion: v2
name: quorate
description: A consistent, replicated key-value store with etcd's and TiKV's APIs
type: application
version: 0.6.0
appVersion: 0.6.0
