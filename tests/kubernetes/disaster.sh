# shellcheck shell=bash
# The steps that follow docs/operating/kubernetes-backups.md. `scenario` sources them.

# With `shop` and those of the client, these make ten clusters.
IDLE_CLUSTERS=(idle-{1..3})

back_up() {
    local cluster
    for cluster in "${IDLE_CLUSTERS[@]}" departed; do
        zraft create "$cluster" --replicas 3 --backend kv
        zraft kv put "$cluster" owner "$cluster"
    done
    add_shared_claim zraft-archive
    add_shared_claim zraft-backups

    documented "Archive all clusters"
    zraft call shop set-capacity opera 42
    zraft delete departed --yes
    documented "Schedule backups"
    expect "backups" 10 "$(count_backups)"
    documented "Keep the values"
}

# The certificates are lost too. The new ones are as cert-manager issues them, below a company's intermediate CA.
restore_from_archives() {
    local cluster
    stop_client
    zraft archive status --match '*' --wait >/dev/null
    uninstall
    kubectl delete pvc/data-zraft-{0,1,2} secret/zraft-{issuer,admin}
    rm --recursive certs

    tests/kubernetes/company-secrets
    printf '%s\n' "issuerFormat: cert-manager" "adminFormat: cert-manager" "shortCertHosts: false" >>release.yaml
    SERVICE=zraft.default.svc.cluster.local
    export ZRAFT_NODES=$SERVICE:7400
    documented "Restore a release" 1
    commands_of "Restore a release" 2 | from_outside
    refused "no cluster's name matches" zraft archive status --match '*' --nodes "$NODES_HOST:7400"
    { commands_of "Restore a release" 2 && commands_of "Restore a release" 3; } | SOURCE=zraft-archive from_outside
    expect "free seats" 42 "$(zraft query shop free opera)"
    # A second run finds its work done.
    documented "Restore inside Kubernetes"
    { commands_of "Through kubectl" && commands_of Resume; } | from_outside
    documented "Restore a release" 4

    expect "peers" 30 "$(zraft nodes --json | jq '.nodes | map(.peers) | add')"
    for cluster in "${IDLE_CLUSTERS[@]}"; do expect "the owner" "$cluster" "$(zraft kv get "$cluster" owner)"; done
    start_client
}

# This time, the schedule starts the Job.
restore_from_a_backup() {
    rm zraft-backups/*.backup
    helm upgrade zraft packaging/helm --reuse-values --set 'backup.schedule=* * * * *'
    kubectl wait --for 'jsonpath={.status.lastSuccessfulTime}' --timeout "${TIMEOUT_S}s" cronjob/zraft-backup
    helm upgrade zraft packaging/helm --reuse-values --set backup.suspend=true
    expect "backups" 10 "$(count_backups)"

    zraft delete shop --yes
    documented "Restore from backups"
    expect "free seats" 42 "$(zraft query shop free opera)"
}

# Runs the commands on its input as on a computer outside Kubernetes, where the names of the nodes do not resolve. They
# must start `kubectl port-forward`, which ends with them.
from_outside() {
    echo "hosts: files" >nsswitch.conf
    timeout "$TIMEOUT_S" unshare --mount bash -euvo pipefail -c "
        mount --bind nsswitch.conf /etc/nsswitch.conf
        if getent hosts $NODES_HOST; then exit 1; fi
        trap 'kill \$! && wait' EXIT
        $(cat)"
}

count_backups() {
    find zraft-backups -name '*.backup' | wc --lines
}

# add_shared_claim NAME: a directory that all machines see, as they would over NFS.
add_shared_claim() {
    command install --directory --owner 65532 --group 65532 "$1"
    kubectl create --filename - <<END
apiVersion: v1
kind: PersistentVolume
metadata: { name: $1 }
spec: { capacity: { storage: 1Gi }, accessModes: [ReadWriteMany], hostPath: { path: $PWD/$1 } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: $1 }
spec: { volumeName: $1, storageClassName: "", accessModes: [ReadWriteMany], resources: { requests: { storage: 1Gi } } }
END
}
