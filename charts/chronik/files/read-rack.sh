#!/usr/bin/env bash
# Writes a label of the pod's Kubernetes node to /tmp/rack: read-rack.sh NODE LABEL
set -euo pipefail

node=$1 label=$2
account=/var/run/secrets/kubernetes.io/serviceaccount
host=$KUBERNETES_SERVICE_HOST
if [[ $host == *:* ]]; then host=[$host]; fi

metadata=$(echo "Authorization: Bearer $(<$account/token)" |
    curl --silent --show-error --fail-with-body --noproxy '*' --max-time 10 --retry 5 --cacert $account/ca.crt --header @- \
        --header 'Accept: application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1' \
        "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$node?pretty=false") || {
    echo "error: cannot read the Kubernetes node $node: $metadata; check the chart's ClusterRoleBinding" >&2
    exit 1
}
# Labels contain neither quotes nor braces.
labels=${metadata#*'"labels":{'}
labels=${labels%%\}*}
if [[ ! $labels =~ \""$label"\":\"([^\"]+)\" ]]; then
    echo "error: the Kubernetes node $node has no label $label; add it, or change rack.nodeLabel" >&2
    exit 1
fi
echo "${BASH_REMATCH[1]}" >/tmp/rack
