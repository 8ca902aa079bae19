#!/usr/bin/env bash
# Like compile.sh, with Clippy's lints, so that one build serves both linting and testing. Cargo keeps the builds of
# two wrappers apart.
exec "${BASH_SOURCE[0]%/*}/compile.sh" clippy-driver "$@"
