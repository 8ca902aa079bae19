# shellcheck shell=bash

# Check that the abort markers are written, which happens after the producer has its response.
has_aborted() { chronik transaction describe payments | grep CompleteAbort; }
