import java.lang.reflect.Field;
import java.util.Map;
import java.util.Random;
import java.util.function.LongPredicate;

import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.AuthorizationException;
import org.apache.kafka.common.errors.OutOfOrderSequenceException;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Runs numbered transactions with one producer, and aborts a tenth of them. Each writes its number to every partition
 * of a topic. The transactional id is the topic's name. A fatal error is thrown.
 *
 * <p>Standard output has one event per line: {@code committing NUMBER} before a commit, {@code aborted NUMBER} after an
 * abort, {@code abortable ERROR} if an error forces an abort, and {@code producer ID} for each new producer id.
 */
public final class TransactionLoop {
    private static final int ABORT_ONE_IN = 10;
    private static final int LAST_EPOCHS = Short.MAX_VALUE - 10;

    private TransactionLoop() { }

    /** Arguments: BOOTSTRAP TOPIC PARTITIONS TRANSACTIONS. Runs the transactions without pauses. */
    public static void main(String[] arguments) throws Exception {
        long count = Long.parseLong(arguments[3]);
        run(arguments[0], arguments[1], Integer.parseInt(arguments[2]), Double.MAX_VALUE, 0, number -> number < count);
    }

    /** Runs transactions while {@code continues} accepts their number. After a stall, it catches up with the rate. */
    static void run(String bootstrap, String topic, int partitions, double perSecond, long seed, LongPredicate continues)
        throws Exception {
        Map<String, Object> configs = Map.of(
            "bootstrap.servers", bootstrap,
            "transactional.id", topic,
            "transaction.timeout.ms", 240_000,
            "retry.backoff.ms", 10,
            "retry.backoff.max.ms", 250,
            "enable.metrics.push", false);
        var producer = new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer());
        retryTimeouts(producer::initTransactions);
        Random random = new Random(seed);
        long began = System.nanoTime();
        long producerId = -1;
        for (long number = 0; continues.test(number); number++) {
            Object identity = field(field(producer, "transactionManager"), "producerIdAndEpoch");
            if (producerId != (long) field(identity, "producerId")) {
                producerId = (long) field(identity, "producerId");
                System.out.println("producer " + producerId);
            } else if ((short) field(identity, "epoch") < LAST_EPOCHS) {
                // Around a change of the id, a transaction starts while the previous markers are in flight.
                Thread.sleep(Math.max(0, (long) (number * 1000 / perSecond) - (System.nanoTime() - began) / 1_000_000));
            }
            if (!commit(producer, topic, partitions, number, random.nextInt(ABORT_ONE_IN) != 0)) {
                // This throws if the error was fatal.
                retryTimeouts(producer::abortTransaction);
                System.out.println("aborted " + number);
            }
        }
        producer.close();
    }

    /** Writes a transaction, and returns whether it is committed. Otherwise the caller must abort it. */
    private static boolean commit(
        KafkaProducer<String, String> producer, String topic, int partitions, long number, boolean shouldCommit) {
        try {
            producer.beginTransaction();
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, Long.toString(number)));
            }
            // An abort would discard the records that are not sent yet. A commit can overtake them, if the client's
            // sender thread is descheduled just after it has found no incomplete batch.
            producer.flush();
            if (!shouldCommit) {
                return false;
            }
            System.out.println("committing " + number);
            retryTimeouts(producer::commitTransaction);
            return true;
        } catch (ProducerFencedException | OutOfOrderSequenceException | AuthorizationException fatal) {
            throw fatal;
        } catch (KafkaException error) {
            System.out.println(("abortable " + error + "; cause: " + error.getCause()).replace('\n', ' '));
            return false;
        }
    }

    /** A call that timed out may still succeed, so the client allows only the same call after it. */
    private static void retryTimeouts(Runnable call) {
        while (true) {
            try {
                call.run();
                return;
            } catch (TimeoutException error) {
                error.printStackTrace();
            }
        }
    }

    /** The producer has no public accessor for its id and epoch. */
    private static Object field(Object owner, String name) throws ReflectiveOperationException {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field.get(owner);
    }
}
