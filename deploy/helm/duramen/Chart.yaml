apiVersion: v2
name: duramen
description: A distributed, replicated log in one binary
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.28.0-0"
