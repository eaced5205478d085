{{/* The options with which the driver reaches the array. */}}
{{- define "gemel.api" -}}
- {{ printf "--api=%s" (required "set api to both storage nodes" (join "," .Values.api)) | quote }}
- {{ printf "--fingerprint=%s" (required "set fingerprint to that of the cluster's CA" .Values.fingerprint) | quote }}
- --token-file=/token/token
{{- with .Values.protocol }}
- {{ printf "--protocol=%s" . | quote }}
{{- end }}
{{- with .Values.portals }}
- {{ printf "--portals=%s" (join "," .) | quote }}
{{- end }}
{{- end }}

{{/* What both kinds of pod have. Takes the root and the kind. */}}
{{- define "gemel.pod" -}}
{{- $values := index .root.Values .kind -}}
priorityClassName: {{ .priority }}
imagePullSecrets: {{ toJson .root.Values.imagePullSecrets }}
nodeSelector: {{ toJson (merge (dict "kubernetes.io/os" "linux") $values.nodeSelector) }}
tolerations: {{ toJson $values.tolerations }}
{{- end }}

{{- define "gemel.token" -}}
- name: token
  secret:
    secretName: {{ .root.Values.tokenSecret | quote }}
    items: [{ key: {{ .kind }}, path: token }]
{{- end }}

{{- define "gemel.unprivileged" -}}
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}

{{/* Takes the root, the image's name, its version and more options. */}}
{{- define "gemel.sidecar" -}}
- name: {{ .name }}
  image: {{ required "set sidecars.repository" .root.Values.sidecars.repository }}/{{ .name }}:{{ .version }}
  args: {{ toJson (concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=120s") .args) }}
  volumeMounts: [{ name: socket, mountPath: /csi }]
  {{- include "gemel.unprivileged" . | nindent 2 }}
{{- end }}

{{/* The snapshotter's API of group snapshots, unless the cluster lacks it. Without a cluster, Helm knows no kinds. */}}
{{- define "gemel.groupSnapshotApi" -}}
{{- $api := "groupsnapshot.storage.k8s.io/v1" }}
{{- if or (.Capabilities.APIVersions.Has $api) (not (.Capabilities.APIVersions.Has "storage.k8s.io/v1/CSIDriver")) }}{{ $api }}{{ end }}
{{- end }}
