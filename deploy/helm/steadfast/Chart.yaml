apiVersion: v2
name: steadfast
description: A replicated Redis replacement that loses no acknowledged write
type: application
version: 0.3.0-dev
appVersion: 0.3.0-dev
kubeVersion: ">=1.27.0-0"
keywords: [redis, raft, database]
