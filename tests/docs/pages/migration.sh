# shellcheck shell=bash

# Start the destination and the source. Both enforce ACLs, but not for the page's commands.
nodes_with_authorizers() {
    export CHRONIK_AUTHORIZER_CLASS_NAME=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    export CHRONIK_SUPER_USERS=User:ANONYMOUS
    one_node
    source_node
}
