{{- $name := include "mesh.name" . }}
{{- $rollout := list . "rollout" }}
# Updates the peers one at a time. It is not part of the mesh, so it also works while that is down.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mesh.metadata" $rollout | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "mesh.selector" $rollout | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mesh.selector" $rollout | nindent 8 }}
    spec:
      {{- include "mesh.pod" $rollout | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      containers:
        - name: roll
          {{- include "mesh.container" . | nindent 10 }}
          args: [bootstrap, roll, {{ $name }}-peer]
          env: {{- include "mesh.env" . | nindent 12 }}
          resources: {{ toJson .Values.bootstrap.resources }}
          volumeMounts: {{- include "mesh.accountMount" . | nindent 12 }}
      volumes: {{- include "mesh.volumes" . | nindent 8 }}
