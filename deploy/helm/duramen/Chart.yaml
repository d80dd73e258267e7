apiVersion: v2
name: duramen
description: A distributed, replicated log in one binary
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.28.0-0"
