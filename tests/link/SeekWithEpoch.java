import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Arguments: BOOTSTRAP TOPIC OFFSET EPOCH. Seeks there in partition 0, and prints the first offset that it reads. */
public class SeekWithEpoch {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            var partition = new TopicPartition(args[1], 0);
            var epoch = Optional.of(Integer.parseInt(args[3]));
            consumer.assign(List.of(partition));
            consumer.seek(partition, new OffsetAndMetadata(Long.parseLong(args[2]), epoch, ""));
            System.out.println(consumer.poll(Duration.ofSeconds(120)).iterator().next().offset());
        }
    }
}
