{{- $name := include "mesh.name" . }}
{{- $rollout := list . "rollout" }}
# Updates the peers one at a time. It is not part of the mesh, so it also works while that is down.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mesh.metadata" $rollout | nindent 2 }}
spec:
  replicas: 1
  # An earlier pod would stay ready during an update, so a rollback to it would not be waited for.
  strategy: {type: Recreate}
  # An update takes as long as the peers need to drain and catch up. This value means no deadline.
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels: {{- include "mesh.selector" $rollout | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mesh.selector" $rollout | nindent 8 }}
      annotations:
        # Each change of the peers starts a pod that is ready once they are updated. Helm waits for it.
        checksum/peers: {{ include (print .Template.BasePath "/peers.yaml") . | sha256sum | quote }}
    spec:
      {{- include "mesh.pod" $rollout | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      containers:
        - name: roll
          {{- include "mesh.container" . | nindent 10 }}
          args: [bootstrap, roll, {{ $name }}-peer, --ready-file=/tmp/updated]
          readinessProbe: {exec: {command: [test, -e, /tmp/updated]}, periodSeconds: 5, timeoutSeconds: 5}
          env: {{- include "mesh.env" . | nindent 12 }}
          resources: {{ toJson .Values.bootstrap.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- include "mesh.accountMount" . | nindent 12 }}
      volumes: {{- include "mesh.volumes" . | nindent 8 }}
