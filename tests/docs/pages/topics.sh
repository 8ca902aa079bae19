# shellcheck shell=bash

# Check that a command fails because of a policy.
is_refused() { { "$@" || true; } 2>&1 | grep POLICY_VIOLATION; }
