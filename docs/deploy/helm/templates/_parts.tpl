{{- define "mesh.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,21}[a-z0-9])?$" $name) -}}
{{- fail "peers are named after their pods, so the release's name must start with a letter and have at most 23 letters, digits and dashes: set fullnameOverride" -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "mesh.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "mesh.peers" -}}
{{ include "mesh.name" . }}-peers.{{ include "mesh.domain" . }}
{{- end -}}

{{- define "mesh.image" -}}
{{ required "set image.repository to an image that you built from docs/deploy/Containerfile" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{/* The next three take a list of the root context and a component's name. */}}
{{- define "mesh.selector" -}}
app.kubernetes.io/name: stigmesh
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "mesh.metadata" -}}
name: {{ include "mesh.name" (first .) }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "mesh.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end -}}

{{- define "mesh.pod" -}}
{{- $all := (first .).Values -}}
{{- $own := get $all (printf "%ss" (last .)) | default $all.peers -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson $all.podSecurityContext }}
imagePullSecrets: {{ toJson $all.imagePullSecrets }}
nodeSelector: {{ toJson $own.nodeSelector }}
tolerations: {{ toJson $own.tolerations }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ $own.zoneSpreading | default "ScheduleAnyway" }}
    labelSelector:
      matchLabels: {{- include "mesh.selector" . | nindent 8 }}
{{- end -}}

{{- define "mesh.container" -}}
image: {{ include "mesh.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{- define "mesh.env" -}}
- {name: MESH_DIR, value: /var/lib/mesh/data}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- end -}}

{{/* The containers of a pod share the mesh folder, and the peer's local socket in /tmp. */}}
{{- define "mesh.mounts" -}}
- {name: data, mountPath: /var/lib/mesh}
- {name: tmp, mountPath: /tmp}
- {name: config, mountPath: /etc/mesh, readOnly: true}
{{- end -}}

{{/* Only the bootstrap containers get this, so agents and gateways cannot read any Secret. */}}
{{- define "mesh.accountMount" -}}
- {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end -}}

{{- define "mesh.volumes" -}}
- {name: tmp, emptyDir: {}}
- {name: config, configMap: {name: {{ include "mesh.name" . }}-config}}
- name: account
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 3600}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end -}}

{{- define "mesh.claims" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources: {requests: {storage: {{ quote .storage }}}}
{{- end -}}

{{/* Takes the top-level keys. The JSON of a string, a number or a list is also TOML. */}}
{{- define "mesh.toml" -}}
dir = "/var/lib/mesh/data"
{{- range $key, $value := . }}
{{ $key }} = {{ toJson $value }}
{{- end }}

[listen]
door = 7400
data = 7401
{{- end -}}

{{- define "mesh.peerConfig" -}}
{{- with .Values.peers -}}
{{ include "mesh.toml" (merge (dict "agents" .agents "drain" .drainSeconds "monitor" "0.0.0.0:7402") .config) }}
{{- end -}}
{{- end -}}

{{- define "mesh.peerPortsAndProbes" -}}
ports:
  - {name: door, containerPort: 7400}
  - {name: data, containerPort: 7401}
  - {name: monitor, containerPort: 7402}
startupProbe:
  httpGet: {path: /livez, port: monitor}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: monitor}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: monitor}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end -}}

{{- define "mesh.gateway" -}}
- name: gateway
  {{- include "mesh.container" . | nindent 2 }}
  args: {{ concat (list "gateway" "--host=0.0.0.0" "--port=7490") .Values.gateways.args | toJson }}
  env: {{- include "mesh.env" . | nindent 4 }}
  ports:
    - {name: http, containerPort: 7490}
  livenessProbe:
    tcpSocket: {port: http}
    failureThreshold: 6
  readinessProbe:
    httpGet: {path: /health, port: http}
    periodSeconds: 5
    timeoutSeconds: 5
  lifecycle:
    # Requests keep coming until every node knows that the pod is stopping.
    preStop: {exec: {command: [sleep, "5"]}}
  resources: {{ toJson .Values.gateways.resources }}
  volumeMounts: {{- include "mesh.mounts" . | nindent 4 }}
{{- end -}}
