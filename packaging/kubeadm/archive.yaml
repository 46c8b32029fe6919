# A static pod that archives the store of a kubeadm cluster. It runs without the API server, so it works when that does not.
# Copy it to /etc/kubernetes/manifests on one control plane node, and fill in the image, the location and the recipient.
# /etc/kubernetes/archive needs the files `credentials` and `config`, in the form of ~/.aws.
# A directory as the location needs a writable hostPath volume of its own.
#
# To restore, write a snapshot with this command. Then follow "Under kubeadm" in
# docs/operating/recovery.md.
#     raftkv snapshot convert --to etcd s3://backups/prod restore.db --identity key.txt --at 14:05
# Restart this pod after a restore that replaces /var/lib/etcd. Until then, it still has the former directory mounted.
apiVersion: v1
kind: Pod
metadata:
  name: raftkv-archive
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  containers:
    - name: archive
      # The same image as in etcd.yaml.
      image: REGISTRY/etcd:3.6.0-raftkv.VERSION
      command: [/usr/local/bin/raftkv, archive, run, s3://backups/prod, --recipient, age1..., --keep, 30d]
      workingDir: /tmp
      env:
        - {name: XDG_STATE_HOME, value: /tmp}
        # The node's Unix socket needs no certificate, and only root can open it.
        - {name: RAFTKV_ENDPOINTS, value: "unix:/var/lib/etcd"}
        - {name: AWS_SHARED_CREDENTIALS_FILE, value: /etc/kubernetes/archive/credentials}
        - {name: AWS_CONFIG_FILE, value: /etc/kubernetes/archive/config}
      resources:
        requests: {cpu: 100m, memory: 200Mi}
      securityContext:
        runAsUser: 0
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd, readOnly: true}
        - {name: settings, mountPath: /etc/kubernetes/archive, readOnly: true}
        - {name: ca, mountPath: /etc/ssl/certs/ca-certificates.crt, readOnly: true}
        - {name: scratch, mountPath: /tmp}
        # With these, a command such as `raftkv undo` can write while another host has the leader.
        - {name: etcd-ca, mountPath: /etc/kubernetes/pki/etcd/ca.crt, readOnly: true}
        - {name: client-cert, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.crt, readOnly: true}
        - {name: client-key, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.key, readOnly: true}
  volumes:
    - {name: data, hostPath: {path: /var/lib/etcd, type: Directory}}
    - {name: settings, hostPath: {path: /etc/kubernetes/archive, type: Directory}}
    # On Red Hat's systems, the file is /etc/pki/tls/certs/ca-bundle.crt.
    - {name: ca, hostPath: {path: /etc/ssl/certs/ca-certificates.crt, type: File}}
    - {name: scratch, emptyDir: {}}
    - {name: etcd-ca, hostPath: {path: /etc/kubernetes/pki/etcd/ca.crt, type: File}}
    - {name: client-cert, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.crt, type: File}}
    - {name: client-key, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.key, type: File}}
