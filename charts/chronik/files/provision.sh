# shellcheck shell=bash
# Applies the declared resources. The hook runs this after client-properties.sh, possibly during a rolling update.
set -euo pipefail
trap 'exit 143' TERM

FILE=/etc/chronik/provisioning/resources.yaml
# The causes that can end with the rolling update.
TEMPORARY='SECURITY_DISABLED|INVALID_REPLICATION_FACTOR|REQUEST_TIMED_OUT|cannot authenticate|run the command again'

# Waits for all nodes to join, so that new topics are spread over them. A member may be offline.
apply() {
    local members count
    members=$(chronik node list --format json) || return
    count=$(grep -oE '"node": ?[0-9]+' <<<"$members" | wc -l)
    if ((count < REPLICAS)); then
        echo "Waiting for nodes: $count of $REPLICAS have joined."
        return 3
    fi
    chronik apply --file $FILE --timeout 60s
}

write_client_properties
while :; do
    code=0
    output=$(apply 2>&1) || code=$?
    if [ "$output" != "${reported:-}" ]; then echo "$output"; fi
    reported=$output
    if ((code == 0)); then exit; fi
    if [[ ! $output =~ $TEMPORARY && $output =~ ", line "([0-9]+) ]]; then
        grep -n '' $FILE | grep -C 4 "^${BASH_REMATCH[1]}:"
        echo "error: correct the value provisioning, and upgrade again" >&2
        exit "$code"
    fi
    if ((code == 2 || SECONDS >= WAIT_SECONDS)); then
        echo "error: cannot apply the value provisioning; resolve the cause above, and upgrade again" >&2
        exit "$code"
    fi
    sleep 2
done
