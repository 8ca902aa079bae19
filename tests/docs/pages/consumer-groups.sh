# shellcheck shell=bash

# Start a node whose log stays out of background.log, which is compared with the consumers' output.
quiet_node() {
    background "exec chronik-server >node.log 2>&1"
    ready
}

# Run a consumer so that `stop_members` can interrupt it. A shell's background jobs ignore SIGINT.
python3() {
    echo $$ >>members
    exec env --default-signal=INT python3 "$@"
}
export -f python3

has_no_members() { chronik group describe billing | grep "has no members"; }

has_two_members() { chronik group describe billing | grep "is stable with 2 members"; }

# Check that the group has members, and that they have committed all records.
has_caught_up() { chronik group describe billing --max-lag 0 | grep "is stable"; }

# Press Ctrl-C in the terminal of each consumer.
stop_members() {
    xargs kill -INT <members
    await has_no_members
}
