#!/usr/bin/env bash
# Compiles the workspace's crates for the optimized test build, as RUSTC_WORKSPACE_WRAPPER (ADR 28). Clippy's driver
# emits code like rustc, so one build serves both linting and testing.
#
# The libraries in which nodes and the simulator spend their time get the optimization that compiles fastest. Tests and
# tools get none.
HOT_CRATES="broker|controller|coordinator|log|metadata|net|protocol|raft|remote|replication|sim|types"
if [[ " $* " =~ \ --crate-name\ chronik_($HOT_CRATES)\ .*\ --crate-type\ lib\  ]]; then
    # Any level above 0 disables debug assertions and overflow checks by default.
    exec clippy-driver "$@" -C opt-level=z -C codegen-units=1 -C debug-assertions=on -C overflow-checks=on
fi
exec clippy-driver "$@"
