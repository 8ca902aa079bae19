# shellcheck shell=bash
# Functions of the scripts that run in a node's pod. The pod's environment has CLUSTER_NAME, POD_NAME and POD_DOMAIN.

# shellcheck disable=SC2034 # The scripts that include this file use it.
NODE_ID=${POD_NAME##*-}

log() { echo "chronik-chart: $*" >&2; }

# Prints the DNS name of a node: host_of ID
host_of() { echo "$CLUSTER_NAME-$1.$POD_DOMAIN"; }

# Prints the number of nodes. It is a file, not a variable, so that scaling restarts no pod.
replicas() { cat /etc/chronik/chart/replicas; }

# Prints the JSON body of a node's readiness check, or nothing if the node does not respond: readiness_of HOST
readiness_of() {
    # The token goes through standard input, to keep it out of the process list.
    if [ -n "${CHRONIK_METRICS_TOKEN_FILE:-}" ]; then
        echo "Authorization: Bearer $(tr -d '\r\n' <"$CHRONIK_METRICS_TOKEN_FILE")"
    fi | curl --silent --noproxy '*' --max-time 2 --header @- "http://$1:9644/health/ready" || true
}

is_ready() { [[ $1 == *'"status":"ready"'* ]]; }
