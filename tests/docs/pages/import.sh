# shellcheck shell=bash

# Start Kafka with the page's settings, with 100 records in `orders`, of which the group `billing` has read 40.
start_kafka() {
    kafka_tool kafka.tools.StorageTool format -t MkU3OEVBNTcwNTJENDM2Qg -c server.properties
    background "exec java -Xmx512m -XX:TieredStopAtLevel=1 -cp '$KAFKA_LIBS/*' kafka.Kafka server.properties"
    await chronik topic create orders -p 1 --if-not-exists
    seq 100 | chronik produce orders
    await chronik group reset billing --topic orders --to 40 --yes
}
