{{- /* The pods of earlier charts need their ConfigMap after a reboot of their node, so it stays while an upgrade is unfinished. */}}
{{- $name := include "zk.name" . }}
{{- $mounted := dict }}
{{- range until 7 }}
  {{- $spec := (lookup "v1" "Pod" $.Release.Namespace (print $name "-" .)).spec | default dict }}
  {{- if not (contains "ZK_CHART_NAME" (toJson $spec)) }}
    {{- range $spec.volumes }}{{ with .configMap }}{{ $_ := set $mounted .name true }}{{ end }}{{ end }}
  {{- end }}
{{- end }}
{{- range $map := list $name (print $name "-chart") }}
{{- $found := and (hasKey $mounted $map) (lookup "v1" "ConfigMap" $.Release.Namespace $map) }}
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
