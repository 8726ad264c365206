// A consumer that hangs gives its partitions to others: a test with a broker of its own, and without waiting for a session timeout.

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

class OrdersTest {
    /** A broker that lives until it is closed, and at most as long as this process. */
    record Broker(Process process, String kafka, String http) implements AutoCloseable {
        static Broker start(String... options) throws IOException {
            var command = new ArrayList<>(List.of(System.getenv().getOrDefault("MILLRACE", "millrace"), "dev"));
            command.addAll(List.of(options));
            var process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
            var line = process.inputReader().readLine();
            return new Broker(process, field(line, "kafka"), field(line, "http"));
        }

        private static String field(String json, String name) {
            var found = Pattern.compile('"' + name + "\":\"([^\"]+)\"").matcher(json);
            if (!found.find()) throw new IllegalStateException(json);
            return found.group(1);
        }

        /** Turns the broker's clock. What was due has happened when this returns. */
        void passTime(Duration by) throws IOException, InterruptedException {
            var body = HttpRequest.BodyPublishers.ofString("{\"advance_ms\": " + by.toMillis() + "}");
            var request = HttpRequest.newBuilder(URI.create("http://" + http + "/dev/clock")).POST(body).build();
            var answer = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
            assertEquals(200, answer.statusCode(), answer.body());
        }

        @Override
        public void close() throws IOException, InterruptedException {
            process.getOutputStream().close();
            process.waitFor();
        }
    }

    static KafkaConsumer<String, String> consumer(Broker broker) {
        Map<String, Object> settings = Map.of("bootstrap.servers", broker.kafka(), "group.id", "shop", "auto.offset.reset", "earliest",
            "enable.auto.commit", "false");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("orders"));
        return consumer;
    }

    static List<String> read(KafkaConsumer<String, String> consumer, int count) {
        var read = new ArrayList<String>();
        while (read.size() < count) consumer.poll(Duration.ofMillis(100)).forEach(each -> read.add(each.value()));
        return read;
    }

    @Test
    @Timeout(60)
    void aConsumerThatHangsGivesItsPartitionsToOthers() throws Exception {
        try (var broker = Broker.start("--topic", "orders")) {
            try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", broker.kafka()), new StringSerializer(), new StringSerializer())) {
                producer.send(new ProducerRecord<>("orders", "an order")).get();
            }
            try (var hangs = consumer(broker); var other = consumer(broker)) {
                assertEquals(List.of("an order"), read(hangs, 1));
                // It does not poll again, nor commit. Its session would last 45 s, and the other one would wait for it.
                broker.passTime(Duration.ofMinutes(10));
                assertEquals(List.of("an order"), read(other, 1));
            }
        }
    }
}
