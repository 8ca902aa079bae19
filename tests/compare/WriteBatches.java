import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Produces the lines `KEY VALUE` of the standard input. Arguments: HOST:PORT TOPIC CODEC RECORDS_PER_BATCH. */
public class WriteBatches {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> configs = Map.of(
            "bootstrap.servers", arguments[0], "compression.type", arguments[2], "linger.ms", 60_000, "batch.size", 65_536);
        try (var producer = new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer())) {
            int count = 0;
            for (String line : new String(System.in.readAllBytes()).split("\n")) {
                String[] parts = line.split(" ", 2);
                producer.send(new ProducerRecord<>(arguments[1], parts[0], parts[1]));
                if (++count % Integer.parseInt(arguments[3]) == 0) {
                    producer.flush();
                }
            }
        }
    }
}
