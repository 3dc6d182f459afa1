{{- /* Refuses harmful upgrades. Without a cluster, as in `helm template`, it finds nothing. */}}
{{- $selector := include "mesh.selector" (list . "peer") | fromYaml }}
{{- $wanted := int .Values.peers.replicas }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if deepEqual .spec.selector.matchLabels $selector }}
{{- if ne .metadata.name (printf "%s-peer" (include "mesh.name" $)) }}
{{- fail (printf "under another name the pods would found a new, empty mesh: set fullnameOverride to %s" (trimSuffix "-peer" .metadata.name)) }}
{{- end }}
{{- if and $wanted (lt $wanted (sub .spec.replicas 1)) }}
{{- fail (printf "going from %v peers to %d at once can leave the mesh without a majority: set peers.replicas to %v, or drain, revoke and remove one peer at a time" .spec.replicas $wanted .spec.replicas) }}
{{- end }}
{{- end }}
{{- end }}
