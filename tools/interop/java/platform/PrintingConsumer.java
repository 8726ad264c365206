import java.io.FileReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Prints the topic, partition, offset and value of each record until SIGTERM, for ../../live.
 * The arguments are a properties file and the topics. Without a group.id, it assigns itself all partitions.
 */
final class PrintingConsumer {
    private PrintingConsumer() {}

    public static void main(String[] arguments) throws Exception {
        Properties settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        List<String> topics = List.of(arguments).subList(1, arguments.length);
        CountDownLatch running = new CountDownLatch(1);
        Semaphore closed = new Semaphore(0);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            running.countDown();
            closed.acquireUninterruptibly();
        }));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (settings.containsKey("group.id")) {
                consumer.subscribe(topics);
            } else {
                consumer.assign(topics.stream().flatMap(topic -> consumer.partitionsFor(topic).stream())
                    .map(each -> new TopicPartition(each.topic(), each.partition())).toList());
            }
            var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
            while (running.getCount() > 0) {
                var records = consumer.poll(Duration.ofMillis(200));
                offsets.putAll(records.nextOffsets());
                for (var record : records) {
                    System.out.println(record.topic() + " " + record.partition() + " " + record.offset() + " " + record.value());
                }
            }
            // The commit in close() omits a partition whose position awaits validation after a leader change.
            if (settings.containsKey("group.id")) {
                consumer.commitSync(offsets);
            }
        } finally {
            closed.release();
        }
    }
}
