apiVersion: v2
name: stigmesh
description: A mesh of agents with durable workflows. See docs/operate/kubernetes.md.
type: application
version: 0.9.0
appVersion: "0.9.0"
# A gateway's peer is a sidecar container, which stops after the gateway.
kubeVersion: ">=1.29.0-0"
