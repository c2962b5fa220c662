# A one-hour sweep in eight shards, for Kubernetes 1.29 or later. Set the image first. See docs/testing/simulate.md#long-sweeps.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: klamm-sweep
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: { storage: 1Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: klamm-sweep
spec:
  completionMode: Indexed
  completions: 8
  parallelism: 8
  # A pod that is evicted resumes from its file. One that found a violation, or got a bad option, is not repeated.
  backoffLimitPerIndex: 3
  podFailurePolicy:
    rules:
      - action: FailIndex
        onExitCodes: { operator: In, values: [1, 2] }
  template:
    spec:
      restartPolicy: Never
      securityContext: { runAsNonRoot: true, fsGroup: 1000 }
      containers:
        - name: sweep
          image: klamm-sim
          args:
            - sweep
            - --all
            - --minutes=60
            - --jobs=4
            - --shard=$(SHARD)/8
            - --resume=/results/shard-$(SHARD).json
          env:
            - name: SHARD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.annotations['batch.kubernetes.io/job-completion-index']
          resources:
            requests: { cpu: "4", memory: 4Gi }
            limits: { memory: 4Gi }
          volumeMounts:
            - { name: results, mountPath: /results }
      volumes:
        - name: results
          persistentVolumeClaim: { claimName: klamm-sweep }
