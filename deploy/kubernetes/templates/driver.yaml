apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.gemel.io
spec:
  attachRequired: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
{{- range $name, $class := .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ $class.default | default false | quote }}
provisioner: csi.gemel.io
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
mountOptions: {{ $class.mountOptions | default list | toJson }}
parameters:
  {{- range $key, $value := $class.parameters }}
  {{- if and (eq $key "policy") (not (kindIs "string" $value)) }}{{ fail (printf "put the policy of the class %s in quotes" $name) }}{{ end }}
  {{ $key }}: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
  {{- end }}
{{- end }}
{{- if .Values.snapshots }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: gemel
driver: csi.gemel.io
deletionPolicy: Delete
{{- end }}
{{- with and .Values.groupSnapshots (include "gemel.groupSnapshotApi" .) }}
---
apiVersion: {{ . }}
kind: VolumeGroupSnapshotClass
metadata:
  name: gemel
driver: csi.gemel.io
deletionPolicy: Delete
{{- end }}
