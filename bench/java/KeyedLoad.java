import java.io.FileReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * An open loop of keyed records and one consumer group, on Kafka's Java clients.
 * kafka-producer-perf-test reports whole milliseconds, which is too coarse to compare medians.
 *
 * <p>Arguments: PROPERTIES TOPIC RATE SIZE WARM-UP-SECONDS SECONDS.
 * Prints the rate and the median acknowledgement and end-to-end latencies in microseconds.
 */
public class KeyedLoad {
    private static final long SECOND = 1_000_000_000;
    private static final long SETTLE_SECONDS = 5;

    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        String topic = arguments[1];
        int rate = Integer.parseInt(arguments[2]), size = Integer.parseInt(arguments[3]);
        long warmUp = Long.parseLong(arguments[4]), seconds = Long.parseLong(arguments[5]);
        settings.put("group.id", "keyed-" + System.nanoTime());

        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        while (consumer.assignment().isEmpty()) consumer.poll(Duration.ofMillis(100));
        consumer.assignment().forEach(consumer::position);
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        producer.partitionsFor(topic);

        Histogram acknowledged = new Histogram(3), delivered = new Histogram(3);
        long start = System.nanoTime() + warmUp * SECOND, from = start + SETTLE_SECONDS * SECOND;
        var consuming = CompletableFuture.runAsync(() -> {
            while (delivered.getTotalCount() < rate * seconds) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    long due = ByteBuffer.wrap(record.value()).getLong();
                    if (due >= from) delivered.recordValue(System.nanoTime() - due);
                }
            }
            consumer.close();
        });
        // At the measured rate, the JIT compiler would need minutes to optimize the request path.
        while (System.nanoTime() < start) {
            for (int count = 0; count < 10; count++) {
                producer.send(new ProducerRecord<>(topic, RandomKeys.next(), ByteBuffer.allocate(size).putLong(start).array()));
            }
            producer.flush();
        }
        for (long number = 0; number < rate * (SETTLE_SECONDS + seconds); number++) {
            long due = start + number * SECOND / rate;
            while (System.nanoTime() < due) LockSupport.parkNanos(due - System.nanoTime());
            byte[] value = ByteBuffer.allocate(size).putLong(due).array();
            producer.send(new ProducerRecord<>(topic, RandomKeys.next(), value), (metadata, error) -> {
                if (error != null) {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                }
                if (due >= from) acknowledged.recordValue(System.nanoTime() - due);
            });
        }
        producer.flush();
        long achieved = acknowledged.getTotalCount() * SECOND / (System.nanoTime() - from);
        producer.close();
        consuming.join();
        System.out.println(achieved + " " + acknowledged.getValueAtPercentile(50) / 1000 + " " + delivered.getValueAtPercentile(50) / 1000);
    }
}
