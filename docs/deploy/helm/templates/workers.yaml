{{- if .Values.workers.agents }}
{{- $worker := list . "worker" }}
{{- $workers := .Values.workers }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "mesh.metadata" $worker | nindent 2 }}
spec:
  {{- if not $workers.keda.enabled }}
  replicas: {{ $workers.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "mesh.selector" $worker | nindent 6 }}
  template:
    metadata:
      labels: {{- include "mesh.selector" $worker | nindent 8 }}
      annotations: {{ toJson $workers.podAnnotations }}
    spec:
      {{- include "mesh.pod" $worker | nindent 6 }}
      {{- with $workers.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add $workers.drainSeconds 10 }}
      containers:
        - name: worker
          image: {{ $workers.image | default (include "mesh.image" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{ toJson .Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          args:
            - worker
            - "@/run/token/value"
            - --name=$(POD_NAME)
            - --connect={{ include "mesh.peers" . }}:7400
            - --drain={{ $workers.drainSeconds }}s
            - --ready-file=/tmp/ready
            {{- range $workers.agents }}
            - {{ printf "--agents=%s" . | quote }}
            {{- end }}
            {{- range $workers.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- with $workers.env }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom: {{ toJson $workers.envFrom }}
          # The worker touches the file every second, and removes it while it has no peer.
          livenessProbe:
            exec: {command: [sh, -c, "! find /tmp/ready -mmin +1 2>/dev/null | grep ."]}
            timeoutSeconds: 5
          readinessProbe:
            exec: {command: [test, -e, /tmp/ready]}
            periodSeconds: 5
          resources: {{ toJson $workers.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /run/token, readOnly: true}
            {{- with $workers.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        # The pod waits until the admin has created this Secret.
        - {name: token, secret: {secretName: {{ include "mesh.name" . }}-worker-token}}
        {{- with $workers.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
