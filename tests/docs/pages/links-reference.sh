# shellcheck shell=bash

kafka-get-offsets.sh() { kafka_tool org.apache.kafka.tools.GetOffsetShell "$@"; }

# Start a destination with a bucket, a source that enforces ACLs, and the link `old` between them.
linked_nodes() {
    CHRONIK_REMOTE_STORAGE_URL="file://$PWD/bucket" one_node
    CHRONIK_AUTHORIZER_CLASS_NAME=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
        CHRONIK_SUPER_USERS=User:ANONYMOUS source_node
    chronik link create old --source localhost:19092 --yes
    chronik link status old --wait 2m
}
