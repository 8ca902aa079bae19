#!/usr/bin/env bash
# What the gate compiles the workspace's crates with, as RUSTC_WORKSPACE_WRAPPER (ADR 28). Clippy's driver is rustc with
# lints. The libraries that nodes and simulations spend their time in are optimized a little; tests and tools are not.
BUSY="broker|controller|coordinator|log|metadata|node|protocol|raft|replication|server|sim|types"
if [[ " $* " =~ \ --crate-name\ chronik_($BUSY)\ .*\ --crate-type\ lib\  ]]; then
    # Any level above 0 turns asserts and overflow checks off, unless they are asked for.
    exec clippy-driver "$@" -C opt-level=1 -C debug-assertions=on -C overflow-checks=on
fi
exec clippy-driver "$@"
