import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.ProducerInterceptor;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Gives each record one of 10,000 keys, for which kafka-producer-perf-test has no option. */
public class RandomKeys implements ProducerInterceptor<byte[], byte[]> {
    private static final byte[][] KEYS =
            IntStream.range(0, 10_000).mapToObj(key -> Integer.toString(key).getBytes(StandardCharsets.UTF_8)).toArray(byte[][]::new);

    static byte[] next() {
        return KEYS[ThreadLocalRandom.current().nextInt(KEYS.length)];
    }

    @Override
    public ProducerRecord<byte[], byte[]> onSend(ProducerRecord<byte[], byte[]> record) {
        return new ProducerRecord<>(record.topic(), next(), record.value());
    }

    @Override
    public void configure(Map<String, ?> settings) {}

    @Override
    public void close() {}
}
