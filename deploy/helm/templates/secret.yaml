{{- $name := include "zk.name" . }}
{{- $auth := print $name "-auth" }}
{{- $existing := (.Values.auth).existingSecret }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $auth }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $found }}
{{- $secrets := list (print $name "-state") }}
{{- /* Helm 3 can roll back only if the current revision lists the kept objects of the earlier one. */}}
{{- if or (not $existing) (and (ne $existing $auth) (eq $owner .Release.Name)) }}{{ $secrets = append $secrets $auth }}{{ end }}
{{- range $secret := $secrets }}
---
# The pods fill this, so every render is the same. After a forced upgrade, they refill it from its mirror.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  {{- include "zk.secretMetadata" $ | nindent 2 }}
{{- /*
Chart 0.1.2 knows no mirror: its operator would generate new credentials, and restart the members that have not reported theirs.
With `data`, the next revision would remove the keys. The blank `pod-N` voids a report that a rollback brings back.
*/}}
{{- if has (print $name "-chart") (include "zk.earlierConfigMaps" $ | splitList " ") }}
  {{- $kept := dict }}
  {{- range $key, $value := (lookup "v1" "Secret" $.Release.Namespace $secret).data }}
    {{- if or (eq $secret $auth) (hasPrefix "credentials-" $key) }}{{ $_ := set $kept $key (b64dec $value) }}{{ end }}
    {{- if hasPrefix "credentials-" $key }}{{ $_ := set $kept (replace "credentials" "pod" $key) "" }}{{ end }}
  {{- end }}
stringData: {{ toJson $kept }}
{{- end }}
{{- end }}
