# shellcheck shell=bash
# The suites that test clusters, durability and operations. suites.sh has the others, and the declaring functions.
#
# Tests that mostly wait run on several workers. Those that load the machine run on one.

pytest_suite cluster-nodes "kafka" 4 tests/cluster/test_cluster_nodes.py
pytest_suite cluster-replication "" 4 tests/cluster/test_replication.py
pytest_suite cluster-in-sync "kafka network" 4 tests/cluster/test_in_sync.py
pytest_suite cluster-leader-spread "" 1 tests/cluster/test_leader_spread.py
pytest_suite cluster-rolling "" 1 tests/cluster/test_rolling_restart.py
pytest_suite cluster-failover "network" 4 tests/cluster/test_failover.py
pytest_suite cluster-groups "" 4 tests/groups/test_coordinator_failover.py
pytest_suite cluster-elastic "" 4 tests/cluster/test_elastic.py
pytest_suite cluster-quorum "" 2 tests/cluster/test_quorum.py
pytest_suite cluster-racks "" 1 tests/cluster/test_racks.py
pytest_suite cluster-balance "" 1 tests/cluster/test_balance.py
pytest_suite cluster-growing "" 1 tests/cluster/test_growing.py
pytest_suite cluster-tools "kafka" 4 tests/cluster/test_admin_tools.py
pytest_suite cluster-script "" 1 tests/cluster-launch/test_cluster_script.py

pytest_suite cluster-mixed-load "" 1 tests/cluster/test_mixed_load.py
pytest_suite cluster-overload "openssl" 1 tests/cluster/test_overload.py
pytest_suite cluster-fetch-window "" 1 tests/cluster/test_fetch_window.py
pytest_suite cluster-limits "openssl" 1 tests/cluster/test_limits.py
pytest_suite cluster-many-partitions "old-binary" 1 tests/cluster/test_many_partitions.py
pytest_suite cluster-identity "" 4 tests/cluster/test_identity.py
pytest_suite cluster-disks "gcc ${is_long:+e2fsprogs}" 2 tests/cluster/test_disks.py
pytest_suite cluster-compaction "old-binary" 4 tests/cluster/test_compaction.py

pytest_suite groups-checker "" 1 tests/groups/test_group_history.py
pytest_suite groups-consumer-protocol "kafka go" 3 tests/groups/test_consumer_protocol_{cluster,clients,requests}.py
pytest_suite groups-load "kafka kafkajs go" 4 tests/groups/test_group_load.py
pytest_suite groups-replay "" 1 tests/groups/test_offset_replay.py
pytest_suite groups-share "kafka go" 1 tests/groups/share
pytest_suite groups-streams "kafka streams ${is_long:+streams-4.3.1}" 1 \
    tests/groups/test_streams_protocol_{members,topics,offsets,tools,acls,cluster}.py

pytest_suite transactions-protocol "" 1 tests/transactions/test_transaction_protocol.py
pytest_suite transactions-connect "connect" 1 tests/transactions/test_connect.py
pytest_suite transactions-flink "flink" 1 tests/transactions/test_flink.py
pytest_suite transactions-failover "kafka" 1 tests/transactions/test_transaction_failover.py

pytest_suite remote-topics "kafka $([ "$BROKER" = chronik ] || echo tiered-storage)" 1 \
    tests/remote/test_remote_{configs,offsets}.py
pytest_suite remote-cluster "kafka minio" 3 tests/remote/test_remote_{reads,replicas,cleanup,metrics,observability}.py
pytest_suite remote-lifecycle "kafka minio" 3 tests/remote/test_remote_{restore,startup,memory}.py

pytest_suite security "openssl kcat kafka kafka-python-2.0.2 kafkajs go rskafka" 3 \
    tests/security/test_{secured_cluster,security_protocols,authentication,oauthbearer}.py
pytest_suite sasl-listeners "openssl" 1 tests/security/test_{listener_security,built_in_users}.py
pytest_suite tls "openssl kafka" 1 tests/tls
pytest_suite rights "openssl kafka" 1 tests/security/test_authorization{,_matches_kafka}.py

pytest_suite link-behavior "kafka openssl" 4 tests/link/test_link_{commands,copying,faults,promotion,security}.py
pytest_suite link-sources "kafka streams ${is_long:+kafka-3.9 connect}" 1 tests/link/test_link_{kafka,proof,way_back}.py
pytest_suite link-load "kafka" 1 tests/link/test_link_load.py
link_figures() { PYTHONPATH=$PYTHONPATH:$PWD/tests/cli limited "$PYTHON" tests/link/link_figures.py --binary "$BINARY"; }
program_suite link-figures "kafka connect" link_figures

pytest_suite crash-checker "" 1 tests/crash/test_crash_history.py
pytest_suite crash "kafka" 1 tests/crash/test_crash_recovery.py
pytest_suite stored "" 1 tests/stored/test_stored_{data,remote}.py
pytest_suite kraft "openssl" 1 tests/kraft/test_kraft_configs.py
pytest_suite kraft-lifecycle "openssl kafka" 1 tests/kraft/test_kraft_lifecycle.py
pytest_suite cluster-upgrade "old-binary" 1 tests/stored/test_rolling_upgrade.py

pytest_suite foreign-directories "kafka" 1 tests/foreign/test_foreign_directories.py
pytest_suite config "" 1 tests/config/test_kafka_configuration.py
pytest_suite metrics "" 1 tests/metrics/test_metrics.py
pytest_suite monitoring "prometheus" 1 tests/monitoring/test_monitoring.py
pytest_suite console "console openssl kafka" 1 tests/console/test_console{,_startup,_write_mode,_security,_access,_group_types}.py
pytest_suite console-proxy "console nginx" 1 tests/console/test_console_proxy.py
pytest_suite docker "docker" 1 tests/docker/test_{docker,drop_in}.py
pytest_suite testcontainers "docker testcontainers openssl" 1 tests/docker/test_testcontainers.py
pytest_suite kafka-scripts "kafka" 1 tests/docker/test_kafka_scripts.py
docker_figures() { limited "$PYTHON" tests/docker/start_figures.py "$BINARY"; }
program_suite docker-figures "docker kafka" docker_figures

pytest_suite chart "helm prometheus" 1 tests/chart/test_chart_templates.py
pytest_suite chart-cluster "helm kubernetes iproute2 curl openssl" 1 tests/chart/test_chart_cluster.py
pytest_suite packages "packaging actionlint iproute2 kcat" 1 tests/packaging/test_packages.py

check_macos() { limited scripts/check-macos; }
tool_suite macos "rust-macos" check_macos

pytest_suite chaos-checker "" 1 tests/chaos/test_{chaos_checker,client_processes}.py

# At the time limit, SIGTERM stops the faults, and the run gets another 15 minutes to check its data.
run_chaos() {
    local limit_s=$((SUITE_TIMEOUT_S + CHAOS_FAULTS * 60 + CHAOS_RECORDS / 1000))
    CLUSTERS_IN="" "${OWN_SESSION[@]}" timeout --kill-after=900 "$limit_s" \
        "$PYTHON" tests/chaos/run.py --binary "$BINARY" --libs "$KAFKA_LIBS" \
        --faults "$CHAOS_FAULTS" --records "$CHAOS_RECORDS" --seed "$CHAOS_SEED" ${is_long:+--long}
}
program_suite chaos "kafka network" run_chaos

console_figures() { limited "$PYTHON" tests/console/console_figures.py --binary "$BINARY"; }
program_suite console-figures "" console_figures

cluster_figures() { limited "$PYTHON" tests/cluster/cluster_figures.py --binary "$BINARY"; }
program_suite cluster-figures "" cluster_figures

growing_figures() {
    limited "$PYTHON" tests/cluster/growing_figures.py --binary "$BINARY"
    limited "$PYTHON" tests/cluster/elastic_figures.py --binary "$BINARY"
}
program_suite cluster-growing-figures "" growing_figures

# One test at a time, because parallel clusters would distort each other's times.
failover_figures() { FAILOVER_ROUNDS=10 run_pytest "$1" tests/cluster/test_failover.py; }
program_suite failover-figures "network" failover_figures

groups_figures() { limited "$PYTHON" tests/groups/stall_figures.py --binary "$BINARY"; }
program_suite groups-figures "" groups_figures

consumer_protocol_figures() { limited "$PYTHON" tests/groups/consumer_protocol_figures.py --binary "$BINARY"; }
program_suite groups-consumer-protocol-figures "kafka go" consumer_protocol_figures

share_figures() { limited "$PYTHON" tests/groups/share/share_figures.py --binary "$BINARY"; }
program_suite groups-share-figures "kafka go" share_figures

remote_figures() { limited "$PYTHON" tests/remote/remote_figures.py --binary "$BINARY"; }
program_suite remote-figures "kafka minio tiered-storage" remote_figures
