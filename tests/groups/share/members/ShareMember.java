import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** A member of a share group that uses the Java client. share_load.py describes its arguments and its output. */
public final class ShareMember {
    private ShareMember() { }

    public static void main(String[] arguments) {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("group.id", arguments[2]);
        settings.put("client.id", arguments[3]);
        settings.put("share.acknowledgement.mode", "explicit");
        boolean acceptsAll = arguments[4].equals("accept");
        AtomicBoolean leaves = new AtomicBoolean();
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            leaves.set(true);
            try {
                main.join();
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
            }
        }));
        try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            emit("subscribed", List.of());
            consumer.subscribe(List.of(arguments[1]));
            while (!leaves.get()) {
                process(consumer, consumer.poll(Duration.ofMillis(200)), acceptsAll);
            }
        }
    }

    private static void process(
            KafkaShareConsumer<byte[], byte[]> consumer, ConsumerRecords<byte[], byte[]> records, boolean acceptsAll) {
        if (records.isEmpty()) {
            return;
        }
        List<List<Long>> delivered = new ArrayList<>();
        for (ConsumerRecord<byte[], byte[]> record : records) {
            long count = record.deliveryCount().orElseThrow();
            AcknowledgeType type = AcknowledgeType.ACCEPT;
            if (!acceptsAll && record.offset() % 20 == 13) {
                type = AcknowledgeType.REJECT;
            } else if (!acceptsAll && record.offset() % 20 == 7 && count == 1) {
                type = AcknowledgeType.RELEASE;
            }
            consumer.acknowledge(record, type);
            delivered.add(List.of((long) record.partition(), record.offset(), count, (long) type.id));
        }
        emit("delivered", delivered);
        List<Integer> confirmed = new ArrayList<>();
        consumer.commitSync().forEach((partition, error) -> {
            error.ifPresentOrElse(System.err::println, () -> confirmed.add(partition.partition()));
        });
        emit("confirmed", confirmed);
    }

    private static void emit(String name, List<?> items) {
        System.out.println("[\"" + name + "\", " + System.currentTimeMillis() + ", " + items + "]");
    }
}
