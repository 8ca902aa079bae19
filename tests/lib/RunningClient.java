import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java client of running_client.py, which describes the arguments. */
public class RunningClient {
    public static void main(String[] args) throws Exception {
        var partition = new TopicPartition(args[1], Integer.parseInt(args[2]));
        var settings = new Properties();
        Arrays.stream(args).skip(4).map(it -> it.split("=", 2)).forEach(it -> settings.put(it[0], it[1]));
        if (args[0].equals("produce")) {
            produce(settings, partition);
        } else {
            consume(settings, partition, Long.parseLong(args[3]));
        }
    }

    static void produce(Properties settings, TopicPartition partition) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (String value; (value = input.readLine()) != null; ) {
                producer.send(new ProducerRecord<>(partition.topic(), partition.partition(), null, value)).get();
                System.out.println(value);
            }
        }
    }

    static void consume(Properties settings, TopicPartition partition, long pauseMs) throws Exception {
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (settings.containsKey("group.id")) {
                consumer.subscribe(List.of(partition.topic()));
            } else {
                consumer.assign(List.of(partition));
            }
            while (true) {
                consumer.poll(Duration.ofMillis(pauseMs == 0 ? 200 : 0)).forEach(it -> System.out.println(it.value()));
                Thread.sleep(pauseMs);
            }
        }
    }
}
