import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.Network;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/**
 * Starts an image with Testcontainers for Java, and prints a record after producing and consuming it.
 *
 * <p>Usage: RoundTrip IMAGE apache|confluent|listener|deprecated
 */
public class RoundTrip {
    @SuppressWarnings("deprecation")
    public static void main(String[] arguments) throws Exception {
        var apache = DockerImageName.parse(arguments[0]).asCompatibleSubstituteFor("apache/kafka");
        var confluent = apache.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        switch (arguments[1]) {
            case "apache" -> {
                try (var kafka = new KafkaContainer(apache)) {
                    kafka.start();
                    roundTrip(kafka.getBootstrapServers());
                }
            }
            case "confluent" -> {
                try (var kafka = new ConfluentKafkaContainer(confluent)) {
                    kafka.start();
                    roundTrip(kafka.getBootstrapServers());
                }
            }
            case "listener" -> {
                try (var network = Network.newNetwork();
                        var kafka = new KafkaContainer(apache).withListener("kafka:19092").withNetwork(network)) {
                    kafka.start();
                    var result = kafka.execInContainer("kafka-broker-api-versions", "--bootstrap-server", "kafka:19092");
                    if (!result.getStdout().startsWith("kafka:19092 (id: 1")) throw new AssertionError(result);
                    roundTrip(kafka.getBootstrapServers());
                }
            }
            case "deprecated" -> {
                try (var kafka = new org.testcontainers.containers.KafkaContainer(confluent)) {
                    kafka.start();
                    roundTrip(kafka.getBootstrapServers());
                }
            }
            default -> throw new IllegalArgumentException(arguments[1]);
        }
    }

    private static void roundTrip(String servers) throws Exception {
        Map<String, Object> configs =
                Map.of("bootstrap.servers", servers, "group.id", "readers", "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("greetings", "hello")).get();
        }
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("greetings"));
            System.out.println("consumed " + consumer.poll(Duration.ofMinutes(1)).iterator().next().value());
        }
    }
}
