apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.name" . }}-node
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" (list . "node") | nindent 4 }}
  annotations:
    # Lets an upgrade detect whether it replaces pods.
    checksum/pods: {{ include "flotilla.nodeTemplate" . | sha256sum }}
spec:
  serviceName: {{ include "flotilla.name" . }}-node
  replicas: {{ int .Values.nodes }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "flotilla.selector" (list . "node") | nindent 6 }}
  {{- include "flotilla.volume" (list . .Values.node) | nindent 2 }}
  template:
    {{- include "flotilla.nodeTemplate" . | nindent 4 }}
{{- define "flotilla.nodeTemplate" -}}
metadata:
  labels:
    {{- include "flotilla.selector" (list . "node") | nindent 4 }}
    {{- with .Values.node.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    checksum/configuration: {{ include "flotilla.nodeConfiguration" . | include "flotilla.checksum" }}
    {{- with .Values.node.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "flotilla.pod" (list .) | nindent 2 }}
  {{- include "flotilla.placement" (list . "node" .Values.node) | nindent 2 }}
  # Covers the wait for a safe quorum, client draining, leadership transfers and shutdown.
  terminationGracePeriodSeconds: {{ add (include "flotilla.stopWait" .) .Values.node.leaveSeconds 25 }}
  containers:
    - name: node
      image: {{ include "flotilla.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - broker
        - --config=/etc/flotilla/broker.toml
        # All IPv4 and IPv6 addresses.
        - "--listen=::"
        - --set=policy.stop_wait_seconds={{ include "flotilla.stopWait" . }}
      env:
        {{- include "flotilla.nodeEnvironment" . | nindent 8 }}
        {{- with print (include "flotilla.commandEnvironment" .) (include "flotilla.storageEnvironment" .) (include "flotilla.items" .Values.node.extraEnv) }}
        {{- . | trim | nindent 8 }}
        {{- end }}
      ports:
        - { name: remoting, containerPort: 10911 }
        - { name: remoting-vip, containerPort: 10909 }
        - { name: name-server, containerPort: 9876 }
        - { name: grpc, containerPort: 8081 }
        - { name: http, containerPort: 9880 }
        - { name: peer, containerPort: 10912 }
      {{- include "flotilla.probes" . | nindent 6 }}
      securityContext:
        {{- include "flotilla.containerSecurity" . | nindent 8 }}
      resources:
        {{- toYaml .Values.node.resources | nindent 8 }}
      volumeMounts:
        - { name: configuration, mountPath: /etc/flotilla, readOnly: true }
        - { name: data, mountPath: /var/lib/flotilla }
        {{- if include "flotilla.nodesFindZones" . }}
        - { name: account, mountPath: /etc/flotilla-account, readOnly: true }
        {{- end }}
        {{- with print (include "flotilla.secretMounts" .) (include "flotilla.storageMounts" .) (include "flotilla.items" .Values.node.extraVolumeMounts) }}
        {{- . | trim | nindent 8 }}
        {{- end }}
  volumes:
    - name: configuration
      configMap: { name: {{ include "flotilla.name" . }}-node }
    {{- if include "flotilla.nodesFindZones" . }}
    - name: account
      projected:
        sources:
          - serviceAccountToken: { path: token }
          - configMap: { name: kube-root-ca.crt }
    {{- end }}
    {{- with print (include "flotilla.secretVolumes" .) (include "flotilla.storageVolumes" .) (include "flotilla.items" .Values.node.extraVolumes) }}
    {{- . | trim | nindent 4 }}
    {{- end }}
{{- end }}
{{- /* Peers reach this node by its stable DNS name. Remoting clients get IP addresses: the pod's, which is current even
while DNS is stale, and the Service's, which any ready node serves. gRPC clients get the DNS name, because some never
learn a new address, unless the Service is exposed to clients that cannot resolve it. */}}
{{- define "flotilla.nodeEnvironment" }}
- name: FLOTILLA_NODE
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: FLOTILLA_ADVERTISE
  value: $(FLOTILLA_NODE).{{ include "flotilla.domain" (list . "node") }}
{{- with .Values.external }}
{{- if eq .type "none" }}
- name: FLOTILLA_CLIENT_ADDRESS
  valueFrom: { fieldRef: { fieldPath: status.podIP } }
- name: FLOTILLA_HOME_ADDRESS
  value: {{ include "flotilla.name" $ }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}:10911
{{- if and $.Values.service.podNames (eq $.Values.service.type "ClusterIP") }}
- name: FLOTILLA_GRPC_ADDRESS
  value: $(FLOTILLA_NODE).{{ include "flotilla.domain" (list $ "node") }}:8081
{{- end }}
{{- else }}
- name: POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: HOST_IP
  valueFrom: { fieldRef: { fieldPath: status.hostIP } }
{{- if eq .type "NodePort" }}
- name: POD_INDEX
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
- name: FLOTILLA_CLIENT_ADDRESS
  value: {{ .host }}:{{ div .firstNodePort 10 }}$(POD_INDEX)
- name: FLOTILLA_HOME_ADDRESS
  value: {{ .host }}:{{ add .firstNodePort 11 }}
- name: FLOTILLA_GRPC_ADDRESS
  value: {{ .host }}:{{ add .firstNodePort 12 }}
{{- else }}
- name: FLOTILLA_CLIENT_ADDRESS
  value: {{ .host }}:10911
- name: FLOTILLA_HOME_ADDRESS
  value: {{ .host | replace "$(POD_NAME)" (include "flotilla.external" $) }}:10911
- name: FLOTILLA_GRPC_ADDRESS
  value: {{ .host }}:8081
{{- end }}
{{- end }}
{{- end }}
- name: ZONE
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
# Quoted, because a zone name can be numeric.
- name: FLOTILLA_ZONE
  value: '"$(ZONE)"'
- name: FLOTILLA_MACHINE
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
{{- if include "flotilla.nodesFindZones" . }}
- { name: FLOTILLA_KUBERNETES_ACCOUNT, value: /etc/flotilla-account }
{{- end }}
{{- /* A variable rather than a key, which images before 0.3.0 would reject. */}}
- { name: FLOTILLA_POLICY_LEAVE_AHEAD, value: {{ dig "leaveAhead" 3 .Values.node | int | quote }} }
{{- end }}
