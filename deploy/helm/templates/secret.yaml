{{- $name := include "zk.name" . }}
{{- $auth := print $name "-auth" }}
{{- $existing := (.Values.auth).existingSecret }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" (lookup "v1" "Secret" .Release.Namespace $auth) }}
{{- $secrets := list (print $name "-state") }}
{{- /* Helm 3 can roll back only if the current revision lists the kept objects of the earlier one. */}}
{{- if or (not $existing) (and (ne $existing $auth) (eq $owner .Release.Name)) }}{{ $secrets = append $secrets $auth }}{{ end }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range $secret := $secrets }}
---
# The pods fill this, so every render is the same. After a forced upgrade, they refill it from its mirror.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  {{- include "zk.secretMetadata" $ | nindent 2 }}
{{- $found := lookup "v1" "Secret" $.Release.Namespace $secret }}
{{- if and $found.data $installed (not (contains "ZK_CHART_NAME" (toJson $installed.spec))) }}
---
# Earlier charts keep no mirror, and this upgrade may be a forced one.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}-mirror
  ownerReferences: [{ apiVersion: v1, kind: Secret, name: {{ $secret }}, uid: {{ quote $found.metadata.uid }} }]
  annotations:
    helm.sh/hook: pre-upgrade
    {{- if eq $secret $auth }}
    zk-server/refills: any
    {{- end }}
data: {{ toJson $found.data }}
{{- end }}
{{- end }}
