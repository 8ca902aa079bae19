# shellcheck shell=bash
# shellcheck source=tests/docs/pages/docker.sh
source "$ROOT/tests/docs/pages/docker.sh"

POD_DOMAIN=chronik-headless.default.svc.cluster.local

# Start a secured cluster with the ids and host names of the chart's pods, and connect as admin.
three_pods() {
    export CHRONIK_CLUSTER_SECRET=a-secret-of-at-least-32-characters-for-the-manual
    named_nodes "0@chronik-0.$POD_DOMAIN" "1@chronik-1.$POD_DOMAIN" "2@chronik-2.$POD_DOMAIN"
    chronik-server client-properties >admin.properties
    export CHRONIK_COMMAND_CONFIG=admin.properties
}

# Stand in for `kubectl exec`: in_pod POD -- COMMAND...
in_pod() { CHRONIK_BOOTSTRAP=$1.$POD_DOMAIN "${@:3}" 2>&1 | cat; }
