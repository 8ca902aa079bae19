import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PipedInputStream;
import java.io.PipedOutputStream;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The Java clients of a soak run, in one JVM: TransactionLoop, StreamsInstances, the producer of its input, and two
 * consumers. The system properties that soak_clients.py sets name the topics, rates and sizes.
 *
 * <p>Standard input has the commands {@code stop-writing} and {@code stop-reading}, and those of StreamsInstances. The
 * JVM exits when it ends. Standard output has the events of those two classes, and {@code sending NUMBER},
 * {@code read READER TOPIC PARTITION KEY VALUE}, {@code finished THREAD} and {@code fatal THREAD ERROR}.
 */
public final class SoakClients {
    private static final String BOOTSTRAP = System.getProperty("bootstrap");
    private static final CountDownLatch STOP_WRITING = new CountDownLatch(1);
    private static final CountDownLatch STOP_READING = new CountDownLatch(1);

    private SoakClients() { }

    private interface Work {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        PipedOutputStream pipe = new PipedOutputStream();
        System.setIn(new PipedInputStream(pipe));
        PrintStream streamsCommands = new PrintStream(pipe, true);

        List<TopicPartition> tiered = partitions(System.getProperty("tiered"));
        double rate = Double.parseDouble(System.getProperty("transactions.per.second"));
        start("streams", () -> StreamsInstances.main(arguments));
        start("transactions", () -> TransactionLoop.run(
            BOOTSTRAP, tiered.get(0).topic(), tiered.size(), rate, Long.getLong("seed"), n -> STOP_WRITING.getCount() > 0));
        start("words", SoakClients::writeWords);
        start("live", () -> read("live", partitions(System.getProperty("topics")), Duration.ofSeconds(1)));
        start("lagging", () -> read("lagging", tiered, Duration.ofSeconds(Long.getLong("lag.seconds"))));

        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            switch (line) {
                case "stop-writing" -> STOP_WRITING.countDown();
                case "stop-reading" -> STOP_READING.countDown();
                default -> streamsCommands.println(line);
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private static void start(String name, Work work) {
        new Thread(() -> {
            try {
                work.run();
            } catch (Throwable error) {
                fail(name, error);
            }
            System.out.println("finished " + name);
        }, name).start();
    }

    private static void fail(String name, Throwable error) {
        error.printStackTrace();
        System.out.println(("fatal " + name + " " + error + "; cause: " + error.getCause()).replace('\n', ' '));
    }

    /** Parses TOPIC:PARTITIONS,TOPIC:PARTITIONS. */
    private static List<TopicPartition> partitions(String topics) {
        List<TopicPartition> partitions = new ArrayList<>();
        for (String topic : topics.split(",")) {
            String[] parts = topic.split(":");
            for (int index = 0; index < Integer.parseInt(parts[1]); index++) {
                partitions.add(new TopicPartition(parts[0], index));
            }
        }
        return partitions;
    }

    /** Writes the words 0, 1, 2 and so on in a cycle, for Kafka Streams to count. */
    private static void writeWords() throws InterruptedException {
        Map<String, Object> configs = Map.of(
            "bootstrap.servers", BOOTSTRAP, "max.block.ms", 240_000, "delivery.timeout.ms", 240_000);
        try (var producer = new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer())) {
            for (long number = 0; !STOP_WRITING.await(Long.getLong("word.interval.ms"), TimeUnit.MILLISECONDS); number++) {
                String word = Long.toString(number % Long.getLong("words"));
                System.out.println("sending " + number);
                producer.send(new ProducerRecord<>(System.getProperty("words.topic"), word, word), (metadata, error) -> {
                    if (error != null) {
                        fail("words", error);
                    }
                });
            }
        }
    }

    /** Alternates between a pause and reading up to the last stable offsets. The last pass follows `stop-reading`. */
    private static void read(String name, List<TopicPartition> partitions, Duration pause) throws InterruptedException {
        Map<String, Object> configs = Map.of(
            "bootstrap.servers", BOOTSTRAP,
            "client.id", name,
            "isolation.level", "read_committed",
            "auto.offset.reset", "none",
            "fetch.max.wait.ms", 100);
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            for (boolean isLast = false; !isLast;) {
                isLast = STOP_READING.await(pause.toMillis(), TimeUnit.MILLISECONDS);
                try {
                    readToEnd(name, consumer);
                } catch (RetriableException error) {
                    error.printStackTrace();
                    isLast = false;
                }
            }
        }
    }

    private static void readToEnd(String name, KafkaConsumer<String, String> consumer) {
        Map<TopicPartition, Long> ends = consumer.endOffsets(consumer.assignment());
        while (ends.entrySet().stream().anyMatch(end -> consumer.position(end.getKey()) < end.getValue())) {
            StringBuilder lines = new StringBuilder();
            for (var record : consumer.poll(Duration.ofMillis(200))) {
                lines.append(String.join(
                    " ", "read", name, record.topic(), "" + record.partition(), record.key(), record.value() + "\n"));
            }
            System.out.print(lines);
        }
    }
}
