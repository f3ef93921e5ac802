apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.name" . }}-controller
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "controller") | nindent 4 }}
  annotations:
    # Lets an upgrade detect whether it replaces pods.
    checksum/pods: {{ include "flotilla.controllerTemplate" . | sha256sum }}
spec:
  serviceName: {{ include "flotilla.name" . }}-controller
  replicas: {{ int .Values.controllers }}
  # Start in parallel: controllers bootstrap the cluster together and restart in any order.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "flotilla.selector" (list . "controller") | nindent 6 }}
  {{- include "flotilla.volume" (list . .Values.controller) | nindent 2 }}
  template:
    {{- include "flotilla.controllerTemplate" . | nindent 4 }}
{{- define "flotilla.controllerTemplate" -}}
metadata:
  labels:
    {{- include "flotilla.selector" (list . "controller") | nindent 4 }}
    {{- with .Values.controller.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    checksum/configuration: {{ include "flotilla.controllerConfiguration" . | include "flotilla.checksum" }}
    {{- with .Values.controller.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "flotilla.pod" (list .) | nindent 2 }}
  {{- include "flotilla.placement" (list . "controller" .Values.controller) | nindent 2 }}
  # Covers the wait for a safe quorum, the leadership transfer and shutdown.
  terminationGracePeriodSeconds: {{ add (include "flotilla.stopWait" .) 30 }}
  containers:
    - name: controller
      image: {{ include "flotilla.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - controller
        - --config=/etc/flotilla/controller.toml
        # All IPv4 and IPv6 addresses.
        - "--listen=::"
        - --set=policy.stop_wait_seconds={{ include "flotilla.stopWait" . }}
      env:
        - name: FLOTILLA_NODE
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        - name: FLOTILLA_ADVERTISE
          value: $(FLOTILLA_NODE).{{ include "flotilla.domain" (list . "controller") }}
        - name: FLOTILLA_MACHINE
          valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
        {{- with print (include "flotilla.commandEnvironment" .) (include "flotilla.storageEnvironment" .) (include "flotilla.items" .Values.controller.extraEnv) }}
        {{- . | trim | nindent 8 }}
        {{- end }}
      ports:
        - { name: controller, containerPort: 9878 }
        - { name: http, containerPort: 9880 }
        - { name: name-server, containerPort: 9876 }
      {{- include "flotilla.probes" . | nindent 6 }}
      securityContext:
        {{- include "flotilla.containerSecurity" . | nindent 8 }}
      resources:
        {{- toYaml .Values.controller.resources | nindent 8 }}
      volumeMounts:
        - { name: configuration, mountPath: /etc/flotilla, readOnly: true }
        - { name: data, mountPath: /var/lib/flotilla }
        {{- with print (include "flotilla.secretMounts" .) (include "flotilla.storageMounts" .) (include "flotilla.items" .Values.controller.extraVolumeMounts) }}
        {{- . | trim | nindent 8 }}
        {{- end }}
  volumes:
    - name: configuration
      configMap: { name: {{ include "flotilla.name" . }}-controller }
    {{- with print (include "flotilla.secretVolumes" .) (include "flotilla.storageVolumes" .) (include "flotilla.items" .Values.controller.extraVolumes) }}
    {{- . | trim | nindent 4 }}
    {{- end }}
{{- end }}
