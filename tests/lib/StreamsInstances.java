import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.StringReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Collectors;

import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.processor.StandbyUpdateListener;
import org.apache.kafka.streams.processor.TaskId;
import org.apache.kafka.streams.processor.api.FixedKeyProcessor;
import org.apache.kafka.streams.processor.api.FixedKeyProcessorContext;
import org.apache.kafka.streams.processor.api.FixedKeyRecord;
import org.apache.kafka.streams.state.Stores;

/**
 * Runs instances of a Kafka Streams application in one JVM. The application counts the values in APPLICATION-input, and
 * writes every new count to APPLICATION-output.
 *
 * <p>Standard input has one command per line: {@code start INSTANCE CONFIG=VALUE...}, {@code stop INSTANCE} or
 * {@code hosts INSTANCE}. The JVM exits when it ends. Standard output has one event per line:
 * {@code TIME_MS INSTANCE EVENT DETAIL}.
 *
 * <p>An instance fails if a stream thread dies, unless it has the config {@code test.replace.threads=true}.
 */
public final class StreamsInstances {
    private StreamsInstances() { }

    public static void main(String[] arguments) throws IOException {
        Map<String, KafkaStreams> instances = new HashMap<>();
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (String line = commands.readLine(); line != null; line = commands.readLine()) {
                String[] words = line.split(" ", 3);
                String name = words[1];
                switch (words[0]) {
                    case "start" -> instances.put(name, start(name, words[2]));
                    case "stop" -> stop(name, instances.remove(name));
                    case "hosts" -> report(name, "hosts", hosts(instances.get(name)));
                    default -> throw new IllegalArgumentException("unknown command: " + line);
                }
            }
        } catch (RuntimeException error) {
            error.printStackTrace();
        } finally {
            Runtime.getRuntime().halt(0);
        }
    }

    private static synchronized void report(String instance, String event, Object detail) {
        System.out.println(System.currentTimeMillis() + " " + instance + " " + event + " " + detail);
    }

    private static KafkaStreams start(String name, String configs) throws IOException {
        Properties properties = new Properties();
        properties.load(new StringReader(configs.replace(' ', '\n')));
        boolean replacesThreads = "true".equals(properties.remove("test.replace.threads"));
        KafkaStreams streams = new KafkaStreams(topology(name, properties.getProperty("application.id")), properties);
        streams.setUncaughtExceptionHandler(error -> {
            String detail = (error + "; cause: " + error.getCause()).replace('\n', ' ');
            report(name, replacesThreads ? "replaced" : "failed", detail);
            return replacesThreads
                ? StreamThreadExceptionResponse.REPLACE_THREAD
                : StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.setStandbyUpdateListener(new StandbyReporter(name));
        streams.start();
        return streams;
    }

    private static void stop(String name, KafkaStreams streams) {
        CloseOptions leave = CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP);
        report(name, streams.close(leave.withTimeout(Duration.ofMinutes(2))) ? "stopped" : "failed", "in close");
    }

    /** Returns the active partitions that an instance knows for interactive queries, each as HOST/TOPIC-PARTITION. */
    private static String hosts(KafkaStreams streams) {
        if (!streams.state().isRunningOrRebalancing()) {
            return "";
        }
        return streams.metadataForAllStreamsClients().stream()
            .flatMap(client -> client.topicPartitions().stream().map(partition -> client.host() + "/" + partition))
            .collect(Collectors.joining(" "));
    }

    private static Topology topology(String name, String application) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(application + "-input", Consumed.with(Serdes.String(), Serdes.String()))
            .processValues(() -> new TaskReporter<String>(name))
            .groupBy((key, value) -> value, Grouped.with("counts", Serdes.String(), Serdes.String()))
            .count(Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counts")).withCachingDisabled())
            .toStream()
            .processValues(() -> new TaskReporter<Long>(name))
            .mapValues(count -> count.toString())
            .to(application + "-output", Produced.with(Serdes.String(), Serdes.String()));
        return builder.build();
    }

    /** Reports when a task starts and stops being active. Standby tasks have no processors. */
    private static final class TaskReporter<V> implements FixedKeyProcessor<String, V, V> {
        private final String instance;
        private FixedKeyProcessorContext<String, V> context;

        TaskReporter(String instance) {
            this.instance = instance;
        }

        @Override
        public void init(FixedKeyProcessorContext<String, V> taskContext) {
            context = taskContext;
            report(instance, "opened", context.taskId());
        }

        @Override
        public void process(FixedKeyRecord<String, V> record) {
            context.forward(record);
        }

        @Override
        public void close() {
            if (context != null) {
                report(instance, "closed", context.taskId());
            }
        }
    }

    /** Reports the standby tasks that load records from their changelog. */
    private record StandbyReporter(String instance) implements StandbyUpdateListener {
        @Override
        public void onUpdateStart(TopicPartition partition, String store, long startOffset) { }

        @Override
        public void onBatchLoaded(TopicPartition partition, String store, TaskId task, long offset, long size, long end) {
            report(instance, "replicated", task);
        }

        @Override
        public void onUpdateSuspended(TopicPartition partition, String store, long offset, long end, SuspendReason why) { }
    }
}
