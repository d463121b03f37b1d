# Three nodes that form a cluster from the Secret usher-cluster. See docs/reference/install.md.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: usher}
spec:
  replicas: 3
  serviceName: usher-nodes
  podManagementPolicy: Parallel # usher-0 waits for the others before it creates the cluster
  minReadySeconds: 15 # lets a restarted node catch up before the next one stops
  selector:
    matchLabels: {app: usher}
  template:
    metadata:
      labels: {app: usher}
      annotations: {kubectl.kubernetes.io/default-container: usher}
    spec:
      terminationGracePeriodSeconds: 90 # longer than preStop, stop.timeout and the last publication of a direct run
      automountServiceAccountToken: false
      enableServiceLinks: false # they would add variables that begin with USHER_
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch # otherwise each start opens the keys to the group, which the agent refuses
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: usher}
      initContainers:
        - name: prepare # creates /srv/usher, where all containers of the pod can use the libraries
          image: usher:local
          args: [library, prepare]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /srv, subPath: srv}
      containers:
        - name: usher
          image: usher:local
          args:
            - agent
            - --cluster-secret-file=/run/secrets/usher/cluster.secret
            - --bootstrap=usher-0
            - --join=usher-0.usher-nodes
            - --join=usher-1.usher-nodes
            - --join=usher-2.usher-nodes
            - --snapshot-dir=/backup
            - --engine=builtin
            - --documents=library:documents
          env:
            - name: USHER_ADVERTISE
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          ports:
            - {name: door, containerPort: 8080}
            - {name: https, containerPort: 8443} # door.https_port; closed until an application has --https
            - {name: cluster, containerPort: 14747}
            - {name: gossip, containerPort: 14747, protocol: UDP} # optional, and used only from 32 nodes
          startupProbe: # stops a rollout at the first pod whose own engine does not work
            httpGet: {path: "/usher/status?local", port: door}
            periodSeconds: 2
            failureThreshold: 1800 # a restart would not help, and the node still votes
          readinessProbe: # not ?local, because a door whose engine fails later still serves through the others
            httpGet: {path: "/usher/status?door", port: door}
            periodSeconds: 2
          lifecycle:
            preStop:
              sleep: {seconds: 6} # the Service sends new connections here until every machine has learned of the stop
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/usher}
            - {name: data, mountPath: /srv, subPath: srv}
            - {name: backup, mountPath: /backup}
            - {name: secret, mountPath: /run/secrets/usher, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: secret, secret: {secretName: usher-cluster}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
    - metadata: {name: backup}
      spec: # give it a storageClassName that does not fail together with the data
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
apiVersion: v1
kind: Service
metadata: {name: usher-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other to become ready
  selector: {app: usher}
  ports: [{name: cluster, port: 14747}]
---
apiVersion: v1
kind: Service
metadata: {name: usher}
spec:
  selector: {app: usher}
  ports:
    - {name: door, port: 80, targetPort: door}
    - {name: https, port: 443, targetPort: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: usher}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: usher}
