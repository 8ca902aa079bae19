//! Has no code, only the dependencies that enable features of shared packages (ADR 28).
//!
//! Cargo resolves features for the selected crates alone, so `cargo test -p CRATE` would compile those packages and their
//! dependents again. As a dev-dependency of each crate, this one prevents that. `tests/workspace/test_builds.py` names
//! the packages that differ.
