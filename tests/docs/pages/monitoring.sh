# shellcheck shell=bash

# Start Prometheus with the page's configuration, adapted to scrape the local cluster every second.
start_prometheus() {
    sed 's/15s/1s/g; s/targets: .*/targets: [localhost:9644, localhost:9645, localhost:9646]/' prometheus.yml >local.yml
    background "exec prometheus --config.file=local.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090"
}

# Check that the result of a query contains a text.
query_has() { promtool query instant http://localhost:9090 "$1" | grep -F "$2"; }
