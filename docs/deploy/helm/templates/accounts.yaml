{{- $name := include "mesh.name" . }}
{{- range $component := list "admin" "peer" "gateway" "rollout" }}
{{- $metadata := include "mesh.metadata" (list $ $component) | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
rules:
  {{- if eq $component "admin" }}
  # The admin creates the Secrets, so that no upgrade, rollback or sync of the chart can reset them.
  # Kubernetes cannot limit this verb to certain names. No other pod may have it, because a new
  # Secret can ask for the token of any service account.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-mesh, {{ $name }}-roster, {{ $name }}-worker-token, {{ $name }}-scaler-token]
    verbs: [get, patch]
  {{- else if eq $component "peer" }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-roster], verbs: [get, patch]}
  {{- else if eq $component "rollout" }}
  {{- /* An empty list of names would allow all pods. */}}
  {{- $pods := list }}
  {{- range until (int (max 1 $.Values.peers.replicas)) }}
  {{- $pods = append $pods (printf "%s-peer-%d" $name .) }}
  {{- end }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}-peer], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/status], resourceNames: [{{ $name }}-peer], verbs: [patch]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  {{- else }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-roster], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-{{ $component }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-{{ $component }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
