# shellcheck shell=bash
# Refuses a change between enforced and disabled security, after which the first new pod could not connect to the others.
# This covers rollbacks and Argo CD, where the templates cannot check it. The ConfigMap is that of the running release.
explain_rollback() {
    echo "If Helm now lists the release as pending-rollback, first run 'helm rollback' with the revision that" \
        "'helm history' lists as deployed." >&2
}
trap '[ $? = 0 ] || explain_rollback' EXIT
running=$(cat /etc/chronik/chart/security 2>/dev/null)
if [[ $running/$SECURITY_MODE =~ ^(off/enforced|enforced/off)$ ]] && (($(cat /etc/chronik/chart/replicas) > 1 || REPLICAS > 1)); then
    echo "error: security cannot change from $running to $SECURITY_MODE in one step; nothing was changed." \
        "First deploy with auth.enabled=true and auth.transition=true, as in docs/kubernetes.md#change-security" >&2
    exit 1
fi
