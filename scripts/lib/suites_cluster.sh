# shellcheck shell=bash
# The suites in tests/cluster, tests/groups, tests/transactions and tests/security.
