"""The test runner behind `scripts/test` (ADR 53).

`plugin` runs inside pytest. The other modules supervise pytest from outside, and use only the standard library, because
they start before anything is installed.
"""
