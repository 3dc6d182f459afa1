{{- if .Values.gateways.enabled }}
{{- $gateway := list . "gateway" }}
{{- $gateways := .Values.gateways }}
apiVersion: v1
kind: Service
metadata: {{- include "mesh.metadata" $gateway | nindent 2 }}
spec:
  type: {{ $gateways.serviceType }}
  selector: {{- include "mesh.selector" (list . (ternary "peer" "gateway" $gateways.inPeerPods)) | nindent 4 }}
  ports:
    - {name: http, port: 7490}
{{- if not $gateways.inPeerPods }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mesh.metadata" $gateway | nindent 2 }}
spec:
  maxUnavailable: 1
  # Otherwise gateways that are not ready keep their nodes from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "mesh.selector" $gateway | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mesh.metadata" $gateway | nindent 2 }}
spec:
  replicas: {{ $gateways.replicas }}
  selector:
    matchLabels: {{- include "mesh.selector" $gateway | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mesh.selector" $gateway | nindent 8 }}
      annotations: {{ toJson $gateways.podAnnotations }}
    spec:
      {{- include "mesh.pod" $gateway | nindent 6 }}
      serviceAccountName: {{ include "mesh.name" . }}-gateway
      terminationGracePeriodSeconds: 60
      initContainers:
        - name: prepare
          {{- include "mesh.container" . | nindent 10 }}
          args:
            - bootstrap
            - prepare
            - --store=kubernetes:{{ include "mesh.name" . }}
            - --name=$(POD_NAME)
            - --no-replicas
          env: {{- include "mesh.env" . | nindent 12 }}
          resources: {{ toJson .Values.bootstrap.resources }}
          volumeMounts:
            {{- include "mesh.mounts" . | nindent 12 }}
            {{- include "mesh.accountMount" . | nindent 12 }}
        - name: peer
          restartPolicy: Always
          {{- include "mesh.container" . | nindent 10 }}
          # This peer never returns. Draining says so, and then backups and upgrades do not miss it.
          command:
            - tini
            - --
            - sh
            - -c
            - mesh "$@" & trap 'mesh drain "$POD_NAME" --wait; kill $!' TERM; wait $! || wait $!
            - sh
          args: [serve, --config=/etc/mesh/gateway.toml, --host=$(POD_IP)]
          env: {{- include "mesh.env" . | nindent 12 }}
          {{- include "mesh.peerPortsAndProbes" . | nindent 10 }}
          resources: {{ toJson .Values.gateways.resources }}
          volumeMounts: {{- include "mesh.mounts" . | nindent 12 }}
      containers: {{- include "mesh.gateway" . | nindent 8 }}
      volumes:
        {{- include "mesh.volumes" . | nindent 8 }}
        - {name: data, emptyDir: {}}
{{- end }}
{{- end }}
