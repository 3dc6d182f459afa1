{{- $name := include "mesh.name" . }}
{{- $peer := list . "peer" }}
{{- $peers := .Values.peers }}
apiVersion: v1
kind: Service
metadata: {{- include "mesh.metadata" (list . "peers") | nindent 2 }}
spec:
  clusterIP: None
  # Peers must find each other while they start and while they drain.
  publishNotReadyAddresses: true
  selector: {{- include "mesh.selector" $peer | nindent 4 }}
  ports:
    - {name: door, port: 7400}
    - {name: data, port: 7401}
    - {name: monitor, port: 7402}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "mesh.metadata" $peer | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "mesh.selector" $peer | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "mesh.metadata" $peer | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ $peers.replicas }}
  # No peer waits for the first one after an outage.
  podManagementPolicy: Parallel
  # With that policy, a rolling update may stop a peer while another is down. A partition above all
  # pods leaves the update to rollout.yaml. Server-side apply could not switch to OnDelete.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 10000}}
  minReadySeconds: {{ $peers.minReadySeconds }}
  selector:
    matchLabels: {{- include "mesh.selector" $peer | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mesh.selector" $peer | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: peer
        checksum/config: {{ include "mesh.peerConfig" . | sha256sum | quote }}
        {{- with $peers.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "mesh.pod" $peer | nindent 6 }}
      serviceAccountName: {{ $name }}-peer
      terminationGracePeriodSeconds: {{ add $peers.drainSeconds 30 }}
      {{- if not $peers.shareNodes }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "mesh.selector" $peer | nindent 18 }}
      {{- end }}
      initContainers:
        - name: prepare
          {{- include "mesh.container" . | nindent 10 }}
          args:
            - bootstrap
            - prepare
            - --store=kubernetes:{{ $name }}
            - --name=$(POD_NAME)
            - --door=$(POD_NAME).{{ include "mesh.peers" . }}:7400
            - --zone=$(ZONE)
            - --founder={{ $name }}-peer-0
            - --partitions={{ .Values.founding.partitions }}
            - --replicas={{ .Values.founding.replicas }}
            {{- with .Values.founding.restoreFrom }}
            - {{ printf "--restore=%s" . | quote }}
            {{- end }}
            {{- with .Values.founding.restoreMesh }}
            - {{ printf "--from-mesh=%s" . | quote }}
            {{- end }}
            {{- if .Values.founding.restoreIdentitySecret }}
            - --identity=/var/run/secrets/backup/identity
            {{- end }}
          env:
            {{- include "mesh.env" . | nindent 12 }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- with $peers.env }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom: {{ toJson $peers.envFrom }}
          resources: {{ toJson $peers.resources }}
          volumeMounts:
            {{- include "mesh.mounts" . | nindent 12 }}
            {{- include "mesh.accountMount" . | nindent 12 }}
            {{- if .Values.founding.restoreIdentitySecret }}
            - {name: backup-identity, mountPath: /var/run/secrets/backup, readOnly: true}
            {{- end }}
            {{- with $peers.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      containers:
        - name: peer
          {{- include "mesh.container" . | nindent 10 }}
          args:
            - serve
            - --config=/etc/mesh/mesh.toml
            - --host=$(POD_IP)
            - --advertise=$(POD_NAME).{{ include "mesh.peers" . }}
          env:
            {{- include "mesh.env" . | nindent 12 }}
            {{- with $peers.env }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom: {{ toJson $peers.envFrom }}
          {{- include "mesh.peerPortsAndProbes" . | nindent 10 }}
          resources: {{ toJson $peers.resources }}
          volumeMounts:
            {{- include "mesh.mounts" . | nindent 12 }}
            {{- with $peers.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- if .Values.backup.target }}
        - name: backup
          {{- include "mesh.container" . | nindent 10 }}
          # All pods share one template, but one series of backups is enough.
          command: [tini, --, sh, -c, 'case $POD_NAME in *-0) exec mesh "$@";; esac; exec sleep infinity', sh]
          {{- with .Values.backup }}
          args:
            - backup
            - {{ quote .target }}
            - --every={{ .every }}
            - --keep={{ .keep }}
            - --json
            {{- range .recipients }}
            - {{ printf "--recipient=%s" . | quote }}
            {{- end }}
          resources: {{ toJson .resources }}
          {{- end }}
          env:
            {{- include "mesh.env" . | nindent 12 }}
            {{- with $peers.env }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom: {{ toJson $peers.envFrom }}
          volumeMounts:
            {{- include "mesh.mounts" . | nindent 12 }}
            {{- with $peers.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- end }}
        {{- if and .Values.gateways.enabled .Values.gateways.inPeerPods }}
        {{- include "mesh.gateway" . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "mesh.volumes" . | nindent 8 }}
        {{- with .Values.founding.restoreIdentitySecret }}
        - {name: backup-identity, secret: {secretName: {{ quote . }}, optional: true}}
        {{- end }}
        {{- with $peers.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- include "mesh.claims" $peers | nindent 2 }}
