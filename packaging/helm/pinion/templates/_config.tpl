{{/* Settings that the user's settings may override. */}}
{{- define "pinion.defaultSettings" -}}
cores: all
metrics-bind: 0.0.0.0:9121
maxmemory: {{ .Values.maxmemoryPercent }}%
script-memory-limit: {{ div (sub 100 (int .Values.maxmemoryPercent)) 4 }}%
{{- if and .Values.persistence.enabled (eq .Values.persistence.mode "snapshot") }}
save: 3600 1 300 100 60 10000
{{- end }}
{{- if .Values.cluster.enabled }}
cluster-auto-rebalance: "yes"
cluster-preferred-endpoint-type: {{ empty .Values.tls.existingSecret | ternary "ip" "hostname" }}
{{- end }}
{{- end -}}

{{/* Settings that the manifests depend on, or that have a value of their own. */}}
{{- define "pinion.fixedSettings" -}}
{{- $memcachedPort := .Values.memcached.enabled | ternary 11211 0 -}}
bind: "* -::*"
dir: /data
requirepass-file: /etc/pinion/auth/password
appendonly: {{ and .Values.persistence.enabled (eq .Values.persistence.mode "aof") }}
{{- if .Values.tls.existingSecret }}
port: 0
memcached-port: 0
tls-port: 6379
tls-memcached-port: {{ $memcachedPort }}
tls-cert-file: /etc/pinion/tls/tls.crt
tls-key-file: /etc/pinion/tls/tls.key
tls-auth-clients: {{ .Values.tls.authClients | ternary "yes" "no" | quote }}
{{- if or .Values.cluster.enabled .Values.tls.authClients }}
tls-ca-cert-file: /etc/pinion/tls/ca.crt
{{- end }}
{{- else }}
port: 6379
memcached-port: {{ $memcachedPort }}
{{- end }}
{{- if .Values.ssd.enabled }}
l2-path: /data
l2-size: {{ include "pinion.bytes" .Values.ssd.size | quote }}
{{- end }}
{{- if .Values.cluster.enabled }}
cluster-seeds: {{ include "pinion.nodesDomain" . }}:6379
cluster-port: 16379
cluster-replicas: {{ int .Values.cluster.replicas }}
cluster-leave-timeout: {{ sub .Values.terminationGracePeriodSeconds .Values.finalSaveSeconds }}
cluster-shrink-delay: {{ int .Values.cluster.shrinkDelaySeconds }}
{{- if .Values.tls.existingSecret }}
tls-cluster: "yes"
{{- end }}
{{- end }}
{{- end -}}

{{/* pinion.toml. It must not depend on cluster.nodes, or scaling would restart the pods. */}}
{{- define "pinion.config" -}}
{{- include "pinion.validate" . -}}
{{- $defaults := include "pinion.defaultSettings" . | fromYaml -}}
{{- $fixed := include "pinion.fixedSettings" . | fromYaml -}}
{{- $settings := dict -}}
{{- range list $defaults .Values.settings $fixed -}}
{{- range $name, $value := . }}{{ $_ := set $settings $name $value }}{{ end -}}
{{- end -}}
{{- /* These JSON values are valid TOML, whereas toToml writes integers as floats. */ -}}
{{- range $name, $value := $settings -}}
{{- $isFraction := and (kindIs "float64" $value) (ne (toString (floor $value)) (toString $value)) -}}
{{ $name }} = {{ $isFraction | ternary (toString $value) $value | toJson }}
{{ end -}}
{{ .Values.origins }}
{{- end -}}

{{/* Rules that span several values. values.schema.json has the others. */}}
{{- define "pinion.validate" -}}
{{- $fixed := include "pinion.fixedSettings" . | fromYaml -}}
{{- range $name, $value := .Values.settings -}}
{{- if eq $name "requirepass" -}}
{{- fail "settings.requirepass conflicts with the chart's password file; use auth.existingSecret" -}}
{{- else if and (eq $name "metrics-bind") (not (hasSuffix ":9121" (toString $value))) -}}
{{- fail "settings.metrics-bind must keep port 9121, which the probes use" -}}
{{- else if and (eq $name "tls-metrics") (has (toString $value) (list "true" "yes")) -}}
{{- fail "settings.tls-metrics is not supported, because the probes and the ServiceMonitor use plain HTTP" -}}
{{- else if and (eq $name "unixsocketperm") (not (kindIs "string" $value)) -}}
{{- fail "settings.unixsocketperm needs quotes, or YAML converts it from octal" -}}
{{- else if hasKey $fixed $name -}}
{{- fail (printf "settings.%s is set by the chart; see values.yaml for the value that controls it" $name) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.ssd.enabled (not .Values.persistence.enabled) -}}
{{- fail "ssd.enabled needs persistence.enabled" -}}
{{- end -}}
{{- $volumeBytes := include "pinion.bytes" .Values.persistence.size | float64 -}}
{{- $ssdBytes := include "pinion.bytes" .Values.ssd.size | float64 -}}
{{- if and .Values.persistence.enabled (not $volumeBytes) -}}
{{- fail "persistence.size must be greater than 0" -}}
{{- else if and .Values.ssd.enabled (lt $ssdBytes (mulf 64 1024 1024)) -}}
{{- fail "ssd.size must be at least 64Mi" -}}
{{- else if and .Values.ssd.enabled (ge $ssdBytes $volumeBytes) -}}
{{- fail "ssd.size must be less than persistence.size" -}}
{{- end -}}
{{- if and (.Values.serviceAccount).annotations (not (.Values.serviceAccount).create) -}}
{{- fail "serviceAccount.annotations needs serviceAccount.create" -}}
{{- end -}}
{{- if and .Values.tls.authClients (not .Values.tls.existingSecret) -}}
{{- fail "tls.authClients needs tls.existingSecret" -}}
{{- end -}}
{{- if and .Values.cluster.enabled (le (int .Values.cluster.nodes) (int .Values.cluster.replicas)) -}}
{{- fail "cluster.nodes must be greater than cluster.replicas" -}}
{{- end -}}
{{- if and .Values.cluster.enabled (le (int .Values.terminationGracePeriodSeconds) (int .Values.finalSaveSeconds)) -}}
{{- fail "terminationGracePeriodSeconds must be greater than finalSaveSeconds" -}}
{{- end -}}
{{- end -}}

{{/* The bytes of a Kubernetes quantity, such as 1.5Gi, 500M or 2e9, rounded up. */}}
{{- define "pinion.bytes" -}}
{{- $decimal := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 -}}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{- $unit := regexFind "[A-Za-z]+$" (toString .) -}}
{{- mulf (toString . | trimSuffix $unit) (get (merge $decimal $binary) $unit) | ceil | printf "%.0f" -}}
{{- end -}}
