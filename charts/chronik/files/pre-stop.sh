#!/usr/bin/env bash
# Delays a node's shutdown until every partition stays available without it: pre-stop.sh SECONDS
set -euo pipefail
# shellcheck source=charts/chronik/files/common.sh
source /etc/chronik/chart/common.sh

# Fewer than three nodes cannot spare one, and a node that is not ready serves nothing.
if (($(replicas) < 3)) || ! is_ready "$(readiness_of localhost)"; then exit 0; fi
exec chronik status --without "$NODE_ID" --wait "$1s"
