#!/usr/bin/env bash
# Delays a node's shutdown until the quorum and every partition stay available without it: pre-stop.sh SECONDS MAX_SECONDS
#
# A rolling update deletes a pod even while another is down. So SECONDS count only from the last time that another pod
# was down, and MAX_SECONDS limit the whole wait. The pods of an earlier chart pass only SECONDS.
set -euo pipefail
# shellcheck source=charts/chronik/files/common.sh
source /etc/chronik/chart/common.sh

wait_s=$1 limit_s=$((${2:-0} > $1 ? ${2:-0} : $1))
# Pods that wait for the same pod must not stop together, so each checks again after this time for each lower node id.
TURN_S=5

is_safe() { chronik status --without "$NODE_ID"; }

# Succeeds if a node's health check does: passes ID CHECK
passes() { curl --silent --fail --noproxy '*' --max-time 5 --output /dev/null "http://$(host_of "$1"):9644/health/$2"; }

# Prints the other pods that are down or still catching up.
pods_down() {
    local id
    for ((id = 0; id < $(replicas); id++)); do
        if ((id != NODE_ID)) && ! passes $id in-sync; then echo -n " $CLUSTER_NAME-$id"; fi
    done
}

# A slow response or an election is no proof that the node is out of service.
is_out_of_service() {
    local reasons='"reason":"(starting|recovering|registering|not_registered|removed|stopping|disk_|log_dir_)'
    ! (: </dev/tcp/localhost/9644) 2>/dev/null || [[ $(readiness_of localhost) =~ $reasons ]]
}

# Fewer than three nodes cannot spare one.
if (($(replicas) < 3)) || is_out_of_service; then exit 0; fi

deadline_s=$wait_s reported=
until is_safe && { [ -z "$reported" ] || { sleep $((TURN_S * NODE_ID)) && is_safe; }; }; do
    # A node that serves nothing has nothing to keep available. After an uninstallation, the pod's own name does not resolve.
    down=$(pods_down)
    if [ -n "$down" ] && passes "$NODE_ID" ready; then
        deadline_s=$((SECONDS + wait_s))
        if [ "$down" != "$reported" ]; then
            # Kubernetes discards the output of a hook that has not failed.
            log "this pod keeps running until these pods are in sync:$down; see docs/kubernetes.md#update" \
                2>>/proc/1/fd/2 || true
            reported=$down
        fi
    fi
    if ((SECONDS >= deadline_s || SECONDS >= limit_s)); then exit 10; fi
    sleep 1
done >/dev/null
