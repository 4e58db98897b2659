{{- $name := include "zk.name" . }}
{{- $pods := list }}
{{- $claims := list }}
{{- range until 7 }}
  {{- $pods = append $pods (print $name "-" .) }}
  {{- $claims = append $claims (print "data-" $name "-" .) }}
{{- end }}
{{- range $account := list "member" "operator" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-{{ $account }}
  labels: {{- include "zk.labels" (list $ "server") | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ $account }}
  labels: {{- include "zk.labels" (list $ "server") | nindent 4 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets, statefulsets/scale], resourceNames: [{{ quote $name }}], verbs: [get] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [list] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-state, {{ $name }}-state-mirror], verbs: [get, patch{{ if eq $account "operator" }}, create{{ end }}] }
  # OpenShift lets only those set an object's owner who may delete it.
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-state-mirror], verbs: [delete] }
  {{- if eq $account "operator" }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-auth-mirror], verbs: [delete] }
  {{- with regexReplaceAll "/\\S*" (include "zk.otherSecrets" $) "" | splitList " " | compact | uniq }}
  - { apiGroups: [""], resources: [secrets], resourceNames: {{ toJson . }}, verbs: [get] }
  {{- end }}
  {{- if include "zk.staticReplicas" $ }}
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [patch] }
  {{- end }}
  - { apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, patch, delete] }
  - { apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create] }
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ list (include "zk.authSecret" $) (include "zk.authSource" $) | uniq | toJson }}
    verbs: [get{{ if not ($.Values.auth).existingSecret }}, patch, create{{ end }}]
  {{- else }}
  # A member that is asked to stop checks whether the whole release is being deleted.
  - { apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get] }
  - { apiGroups: [""], resources: [namespaces], verbs: [get] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-{{ $account }}
  labels: {{- include "zk.labels" (list $ "server") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-{{ $account }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-{{ $account }} }
{{- end }}
