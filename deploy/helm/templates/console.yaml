{{- $console := .Values.console | default dict }}
{{- if $console.enabled }}
{{- $name := include "zk.name" . }}
{{- $url := $console.url | default "http://localhost:8181" }}
{{- $proxy := $console.proxy | default dict }}
{{- $tokens := or $console.readTokenSecret $console.writeTokenSecret }}
{{- if or (eq (empty $tokens) (empty $proxy.userHeader)) (ne (empty $proxy.userHeader) (empty $proxy.secret)) }}
{{- fail "the console needs either readTokenSecret or writeTokenSecret, or else proxy.userHeader and proxy.secret" }}
{{- end }}
{{- $secrets := dict "read-token" $console.readTokenSecret "write-token" $console.writeTokenSecret "proxy-secret" $proxy.secret }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-console
  labels: {{- include "zk.labels" (list . "console") | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "zk.selector" (list . "console") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "zk.podLabels" (list . "console") | nindent 8 }}
      annotations: {{ toJson ($console.podAnnotations | default dict) }}
    spec:
      {{- include "zk.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: console
          {{- include "zk.container" (list . (include "zk.operatorImage" .)) | nindent 10 }}
          command:
            - zk
            - ui
            {{- if .Values.tls.clientSecret }}
            - --tls-ca=/tls/client/ca.crt
            - --tls-cert=/tls/client/tls-combined.pem
            {{- end }}
            - "--listen=::"
            - --port=8181
            - {{ print "--public-url=" $url | quote }}
            {{- range $option, $secret := $secrets }}
            {{- if $secret }}
            - --{{ $option }}-file=/secrets/{{ $option }}/tokens
            {{- end }}
            {{- end }}
            {{- with $proxy.userHeader }}
            - {{ print "--user-header=" . | quote }}
            {{- end }}
            {{- range $proxy.writers }}
            - {{ print "--writer=" . | quote }}
            {{- end }}
          env:
            {{- include "zk.namespaceEnv" . | nindent 12 }}
            {{- /* Certificates name the members. The first three exist in every ensemble that can lose one. */}}
            {{- $hosts := list }}
            {{- range until (int (max 1 (min 3 .Values.replicas))) }}
            {{- $hosts = append $hosts (printf "%s-%d.%s-members.$(ZK_CHART_NAMESPACE).svc.%s:%s" $name . $name $.Values.clusterDomain (include "zk.clientPort" $)) }}
            {{- end }}
            - { name: ZK_CONNECT, value: {{ join "," $hosts | quote }} }
            {{- if $console.superUser }}
            {{- include "zk.authEnv" . | nindent 12 }}
            {{- end }}
          ports:
            - { name: http, containerPort: 8181 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5 }
          resources: {{ toJson ($console.resources | default dict) }}
          volumeMounts:
            {{- include "zk.mounts" . | nindent 12 }}
            {{- range $option, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $option }}, mountPath: /secrets/{{ $option }}, readOnly: true }
            {{- end }}
            {{- end }}
      volumes:
        {{- include "zk.volumes" . | nindent 8 }}
        {{- range $option, $secret := $secrets }}
        {{- if $secret }}
        - { name: {{ $option }}, secret: { secretName: {{ quote $secret }}, defaultMode: 288 } } # 0440
        {{- end }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  labels: {{- include "zk.labels" (list . "console") | nindent 4 }}
spec:
  selector: {{- include "zk.selector" (list . "console") | nindent 4 }}
  ports:
    - { name: http, port: 8181, targetPort: http }
{{- if ($console.ingress).enabled }}
{{- if not (hasPrefix "https://" $url) }}{{ fail "console.ingress needs an https address in console.url" }}{{ end }}
{{- $address := urlParse $url }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}-console
  labels: {{- include "zk.labels" (list . "console") | nindent 4 }}
  annotations: {{ toJson ($console.ingress.annotations | default dict) }}
spec:
  {{- with $console.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $address.hostname }}]
      {{- with $console.ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $address.hostname }}
      http:
        paths:
          - path: {{ trimSuffix "/" $address.path | default "/" | quote }}
            pathType: Prefix
            backend: { service: { name: {{ $name }}-console, port: { name: http } } }
{{- end }}
{{- end }}
