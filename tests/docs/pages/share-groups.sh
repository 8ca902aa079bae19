# shellcheck shell=bash

# Start a node whose log stays out of background.log, which is compared with the worker's output.
quiet_node() {
    background "exec chronik-server >node.log 2>&1"
    ready
}

# Run the worker so that `stop_worker` can interrupt it. A shell's background jobs ignore SIGINT.
python3() {
    echo $$ >worker.pid
    exec env --default-signal=INT python3 "$@"
}
export -f python3

has_finished() { chronik group describe workers --max-lag 0; }

has_dead_letter() { chronik consume dlq.jobs | grep b.png; }

has_exited() { ! kill -0 "$(cat worker.pid)"; }

# Press Ctrl-C in the worker's terminal. Until it exits, its last fetch can still acquire a record.
stop_worker() {
    kill -INT "$(cat worker.pid)"
    await has_exited
}
