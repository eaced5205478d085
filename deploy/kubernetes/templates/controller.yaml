{{- $own := dict "root" . "kind" "controller" "priority" "system-cluster-critical" }}
{{- $versions := .Values.sidecars }}
{{- /* Only without this option do the sidecars check whether the cluster has the API. */}}
{{- $attributes := ternary (list) (list "--feature-gates=VolumeAttributesClass=false") .Values.volumeAttributesClasses }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: &labels { app.kubernetes.io/instance: {{ .Release.Name | quote }}, app.kubernetes.io/component: controller }
  template:
    metadata:
      labels: *labels
    spec:
      {{- include "gemel.pod" $own | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
      securityContext: { runAsNonRoot: true, runAsUser: 65532, seccompProfile: { type: RuntimeDefault } }
      # A node that fails must not take with it the controller that has to fence it.
      topologySpreadConstraints:
        - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: *labels } }
      containers:
        - name: driver
          image: {{ required "set image" .Values.image | quote }}
          args:
            - --controller
            - --endpoint=/csi/csi.sock
            {{- include "gemel.api" . | nindent 12 }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
            - { name: token, mountPath: /token, readOnly: true }
          {{- include "gemel.unprivileged" . | nindent 10 }}
        {{- include "gemel.sidecar" (dict "root" . "name" "csi-provisioner" "version" $versions.provisioner "args" (append $attributes "--extra-create-metadata")) | nindent 8 }}
        {{- include "gemel.sidecar" (dict "root" . "name" "csi-attacher" "version" $versions.attacher "args" (list "--retry-interval-max=30s")) | nindent 8 }}
        {{- include "gemel.sidecar" (dict "root" . "name" "csi-resizer" "version" $versions.resizer "args" (append $attributes "--handle-volume-inuse-error=false")) | nindent 8 }}
        {{- if or .Values.snapshots .Values.groupSnapshots }}
        {{- $groups := printf "--feature-gates=CSIVolumeGroupSnapshot=%v" .Values.groupSnapshots }}
        {{- include "gemel.sidecar" (dict "root" . "name" "csi-snapshotter" "version" $versions.snapshotter "args" (list $groups)) | nindent 8 }}
        {{- end }}
        {{- if .Values.healthMonitor }}
        {{- include "gemel.sidecar" (dict "root" . "name" "csi-external-health-monitor-controller" "version" $versions.healthMonitor "args" list) | nindent 8 }}
        {{- end }}
      volumes:
        - { name: socket, emptyDir: {} }
        {{- include "gemel.token" $own | nindent 8 }}
