# shellcheck shell=bash

# Check that the first replica leads each partition of `orders`, and that all replicas are in sync.
leaders_are_preferred() { [ "$(chronik topic describe orders | grep -cE '^[0-2] +([1-3]) +\1,.,. +all ')" = 3 ]; }

# Check that the controller has logged the return of node 3's leadership.
return_is_logged() { [[ $(chronik events orders) == *"it is the preferred leader"* ]]; }

# Check that node 1 or node 2 is the active controller.
controller_is_not_node_3() { chronik node list | grep -E '^[12] .* leader '; }
