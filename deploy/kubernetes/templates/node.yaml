{{- $own := dict "root" . "kind" "node" "priority" "system-node-critical" }}
{{- $kubelet := trimSuffix "/" .Values.kubeletDirectory }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels: &labels { app.kubernetes.io/instance: {{ .Release.Name | quote }}, app.kubernetes.io/component: node }
  template:
    metadata:
      labels: *labels
    spec:
      {{- include "gemel.pod" $own | nindent 6 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The node's iscsid and multipathd are reached through its network namespace, and udev through its semaphores.
      hostNetwork: true
      hostIPC: true
      containers:
        - name: driver
          image: {{ required "set image" .Values.image | quote }}
          args:
            - --node=$(NODE_NAME)
            - --host-root=/host
            - --endpoint={{ $kubelet }}/plugins/csi.gemel.io/csi.sock
            - --register={{ $kubelet }}/plugins_registry
            {{- include "gemel.api" . | nindent 12 }}
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          securityContext: { privileged: true }
          volumeMounts:
            - { name: kubelet, mountPath: {{ $kubelet | quote }}, mountPropagation: Bidirectional }
            - { name: root, mountPath: /host, mountPropagation: HostToContainer }
            - { name: devices, mountPath: /dev }
            - { name: token, mountPath: /token, readOnly: true }
      volumes:
        - { name: kubelet, hostPath: { path: {{ $kubelet | quote }}, type: Directory } }
        - { name: root, hostPath: { path: /, type: Directory } }
        - { name: devices, hostPath: { path: /dev, type: Directory } }
        {{- include "gemel.token" $own | nindent 8 }}
