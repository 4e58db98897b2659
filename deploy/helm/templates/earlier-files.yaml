{{- /* The pods of earlier charts need their ConfigMap after a reboot of their node, so it stays while an upgrade is unfinished. */}}
{{- $name := include "zk.name" . }}
{{- $mounted := include "zk.earlierConfigMaps" . | splitList " " }}
{{- range $map := list $name (print $name "-chart") }}
{{- $found := and (has $map $mounted) (lookup "v1" "ConfigMap" $.Release.Namespace $map) }}
{{- if and $found (eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $found) "zk-server") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $map }}
  labels: {{ toJson $found.metadata.labels }}
data: {{ toJson $found.data }}
{{- end }}
{{- end }}
