{{- $keda := .Values.workers.keda }}
{{- if $keda.enabled }}
{{- if not (and $keda.skills .Values.workers.agents .Values.gateways.enabled) }}
{{- fail "KEDA reads the backlog of skills from a gateway: set workers.keda.skills, workers.agents and gateways.enabled" }}
{{- end }}
{{- $name := include "mesh.name" . }}
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata: {{- include "mesh.metadata" (list . "worker") | nindent 2 }}
spec:
  secretTargetRef:
    - {parameter: token, name: {{ $name }}-scaler-token, key: value}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {{- include "mesh.metadata" (list . "worker") | nindent 2 }}
spec:
  scaleTargetRef: {name: {{ $name }}-worker}
  minReplicaCount: {{ $keda.minReplicas }}
  maxReplicaCount: {{ $keda.maxReplicas }}
  pollingInterval: {{ $keda.pollingSeconds }}
  cooldownPeriod: {{ $keda.cooldownSeconds }}
  triggers:
    {{- range $keda.skills }}
    - type: metrics-api
      authenticationRef: {name: {{ $name }}-worker}
      metadata:
        url: http://{{ $name }}-gateway.{{ include "mesh.domain" $ }}:7490/v1/backlog/{{ urlquery . }}
        valueLocation: backlog
        targetValue: {{ quote $keda.tasksPerWorker }}
        authMode: bearer
    {{- end }}
{{- end }}
