apiVersion: v1
kind: ConfigMap
metadata: {{- include "mesh.metadata" (list . "config") | nindent 2 }}
data:
  mesh.toml: |
    {{- include "mesh.peerConfig" . | nindent 4 }}
  gateway.toml: |
    {{- include "mesh.toml" (dict "agents" list "recording" 0 "temporary_disk" true "monitor" "0.0.0.0:7402") | nindent 4 }}
