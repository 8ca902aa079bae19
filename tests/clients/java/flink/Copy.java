import java.nio.file.Files;
import java.nio.file.Path;

import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaPartitioner;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * A Flink job that copies a topic exactly once: {@code Copy BOOTSTRAP SOURCE TARGET NAMING DIRECTORY [CHECKPOINT]}.
 *
 * <p>Each value begins with the number of its partition. A task that finds the file {@code DIRECTORY/fail} deletes it
 * and fails.
 */
public final class Copy {
    private Copy() { }

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String directory = arguments[4];
        Configuration configuration = configuration(directory);
        if (arguments.length > 5) {
            configuration.setString("execution.state-recovery.path", arguments[5]);
        }
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(bootstrap)
            .setTopics(arguments[1])
            .setGroupId(arguments[1])
            .setProperty("isolation.level", "read_committed")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        StreamExecutionEnvironment environment = StreamExecutionEnvironment.createLocalEnvironment(2, configuration);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "source")
            .map(value -> {
                if (Files.deleteIfExists(Path.of(directory, "fail"))) {
                    throw new IllegalStateException("failure injected by the test");
                }
                return value;
            })
            .sinkTo(sink(bootstrap, arguments[2], TransactionNamingStrategy.valueOf(arguments[3])));
        environment.execute("copy");
    }

    private static Configuration configuration(String directory) {
        Configuration configuration = new Configuration();
        configuration.setString("execution.checkpointing.interval", "3 s");
        configuration.setString("execution.checkpointing.dir", Path.of(directory, "checkpoints").toUri().toString());
        configuration.setString("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION");
        // Allow only as many restarts as the test triggers, so that a job that keeps failing exits.
        configuration.setString("restart-strategy.type", "fixed-delay");
        configuration.setString("restart-strategy.fixed-delay.attempts", "6");
        for (String key : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
            configuration.setString(key, "127.0.0.1");
        }
        return configuration;
    }

    private static KafkaSink<String> sink(String bootstrap, String topic, TransactionNamingStrategy naming) {
        KafkaRecordSerializationSchema<String> records = KafkaRecordSerializationSchema.<String>builder()
            .setTopic(topic)
            .setValueSerializationSchema(new SimpleStringSchema())
            .setPartitioner(new ByFirstWord())
            .build();
        return KafkaSink.<String>builder()
            .setBootstrapServers(bootstrap)
            .setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(topic)
            .setTransactionNamingStrategy(naming)
            // Flink's default of an hour is above the brokers' transaction.max.timeout.ms.
            .setProperty("transaction.timeout.ms", "900000")
            .build();
    }

    /** Sends a value to the partition that it names. */
    private static final class ByFirstWord implements KafkaPartitioner<String> {
        private static final long serialVersionUID = 1L;

        @Override
        public int partition(String record, byte[] key, byte[] value, String topic, int[] partitions) {
            return Integer.parseInt(record.split(" ")[0]);
        }
    }
}
