import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.KeyValueIterator;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.apache.kafka.streams.state.ReadOnlyKeyValueStore;
import org.apache.kafka.streams.state.Stores;

/** Kafka Streams with state: what a program has counted is in memory, and in a compacted topic, from which it comes back. */
final class Streams {
    private static final int PORTIONS = 10;
    private static final int KILLS = 2;
    /** So many counts are told between one death and the next. */
    private static final int PORTION = 200;

    private Streams() {}

    static void register(Suite suite) {
        suite.behaviour("platform.streams", context -> count(context, "classic", StreamsConfig.AT_LEAST_ONCE));
        suite.behaviour("platform.streams-once", context -> count(context, "classic", StreamsConfig.EXACTLY_ONCE_V2));
        suite.behaviour("platform.streams-killed", context -> killed(context, "classic"));
    }

    static void count(Suite.Context context, String protocol, String guarantee) throws Exception {
        String application = protocol + "-" + guarantee;
        Map<String, Object> settings = Map.of("group.protocol", protocol, "processing.guarantee", guarantee);
        String words = Clients.makeTopic(context, "words-" + application, 2, Map.of());
        Map<String, Long> wanted = new TreeMap<>();
        try (Program program = new Program(context, application, words(words), settings)) {
            for (int portion = 0; portion < PORTIONS; portion++) {
                say(context, words, wanted);
                program.has(wanted);
            }
        }
        String changes = context.name(application) + "-counts-changelog";
        ConfigResource topic = new ConfigResource(ConfigResource.Type.TOPIC, changes);
        Suite.equal(Clients.get(Clients.admin(context).describeConfigs(List.of(topic)).all()).get(topic).get("cleanup.policy").value(), "compact", "policy of the changelog");
        // It begins without any state of its own.
        try (Program program = new Program(context, application, words(words), settings)) {
            program.has(wanted);
            say(context, words, wanted);
            program.has(wanted);
        }
    }

    static StreamsBuilder words(String topic) {
        StreamsBuilder builder = new StreamsBuilder();
        counts(builder, topic, word -> word);
        return builder;
    }

    /** How often each kind of text came. Between the two halves is a topic too, for they come without a key. */
    private static KTable<String, Long> counts(StreamsBuilder builder, String topic, Function<String, String> kind) {
        return builder.stream(topic, Consumed.with(Serdes.ByteArray(), Serdes.String()))
            .groupBy((none, text) -> kind.apply(text), Grouped.with("by-word", Serdes.String(), Serdes.String()))
            .count(Materialized.<String, Long>as(Stores.inMemoryKeyValueStore("counts")).withKeySerde(Serdes.String()).withValueSerde(Serdes.Long())
                .withLoggingEnabled(Map.of("segment.ms", "300", "min.cleanable.dirty.ratio", "0.01")));
    }

    /** Programs that count numbers by their last digit are killed while they work: each step of each count is told once. */
    static void killed(Suite.Context context, String protocol) throws Exception {
        String from = Clients.makeTopic(context, "streams-numbers-" + protocol, 2, Map.of());
        String to = Clients.makeTopic(context, "streams-counts-" + protocol, 2, Map.of());
        Path place = Files.createTempDirectory("interop-streams-");
        Numbers numbers = new Numbers(context, from);
        try (Numbers.Committed counts = new Numbers.Committed(context, to)) {
            Child running = new Child(place, "Streams", arguments(context, protocol, from, to));
            for (int kill = 0; kill < KILLS; kill++) {
                counts.more(PORTION, "counts before kill " + kill);
                // One that takes over is there already the first time, and comes later the second time.
                Child next = kill == 0 ? new Child(place, "Streams", arguments(context, protocol, from, to)) : null;
                counts.more(PORTION, "counts at kill " + kill);
                running.kill();
                running = next == null ? new Child(place, "Streams", arguments(context, protocol, from, to)) : next;
            }
            counts.more(PORTION, "counts after the last kill");
            int count = numbers.finish();
            List<String> wanted = IntStream.range(0, count).mapToObj(number -> number % 10 + ":" + (number / 10 + 1)).toList();
            counts.atLeast(count, "counts");
            Suite.equal(StreamsGroups.typeOf(context, "killed-" + protocol), protocol, "the group's type");
            running.close();
            counts.areEachOnce(wanted, "counts");
        } finally {
            numbers.finish();
            Child.remove(place);
        }
    }

    private static List<String> arguments(Suite.Context context, String protocol, String from, String to) {
        return List.of(from, to, "--protocol", protocol, "--bootstrap", context.bootstrap, "--client", context.client, "--prefix", context.prefix);
    }

    /** One of the programs that are killed, and the application that ../../live migrates. */
    public static void main(String[] arguments) throws Exception {
        Map<String, String> options = new HashMap<>();
        for (int place = 2; place + 1 < arguments.length; place += 2) options.put(arguments[place], arguments[place + 1]);
        StreamsBuilder builder = new StreamsBuilder();
        counts(builder, arguments[0], number -> number.substring(number.length() - 1)).toStream()
            .mapValues((digit, count) -> digit + ":" + count).to(arguments[1], Produced.with(Serdes.String(), Serdes.String()));
        String protocol = options.get("--protocol");
        Map<String, Object> settings = new HashMap<>(Map.of("group.protocol", protocol, "processing.guarantee", StreamsConfig.EXACTLY_ONCE_V2));
        Properties file = new Properties();
        if (options.containsKey("--settings")) file.load(Files.newBufferedReader(Path.of(options.get("--settings"))));
        file.forEach((name, value) -> settings.put((String) name, value));
        Program program = new Program(new Suite.Context(options), "killed-" + protocol, builder, settings);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> program.streams.close(Duration.ofSeconds(15))));
        Thread.currentThread().join();
    }

    /** Writes a word again and again, each of them so often. */
    static void say(Suite.Context context, String topic, Map<String, Long> wanted) throws Exception {
        List<ProducerRecord<byte[], byte[]>> records = new ArrayList<>();
        for (int word = 1; word <= 20; word++) {
            for (int time = 0; time < word; time++) records.add(Clients.record(topic, null, null, "word " + word));
            wanted.merge("word " + word, (long) word, Long::sum);
        }
        Clients.send(context, records);
    }

    /** A program that counts. */
    static final class Program implements AutoCloseable {
        private final Path place;
        final KafkaStreams streams;

        Program(Suite.Context context, String application, StreamsBuilder builder, Map<String, Object> more) throws Exception {
            place = Files.createTempDirectory("interop-streams-");
            Properties settings = new Properties();
            settings.putAll(Map.of(
                StreamsConfig.APPLICATION_ID_CONFIG, context.name(application),
                StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, context.bootstrap,
                StreamsConfig.STATE_DIR_CONFIG, place.toString(),
                StreamsConfig.REPLICATION_FACTOR_CONFIG, 1,
                StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 200,
                StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0,
                StreamsConfig.consumerPrefix("auto.offset.reset"), "earliest"));
            if (more.get("group.protocol").equals("classic")) {
                settings.put(StreamsConfig.consumerPrefix("session.timeout.ms"), 6000);
                settings.put(StreamsConfig.consumerPrefix("heartbeat.interval.ms"), 500);
            }
            settings.putAll(more);
            streams = new KafkaStreams(builder.build(), settings);
            streams.start();
        }

        void has(Map<String, Long> wanted) throws InterruptedException {
            Suite.until(() -> counts().equals(wanted), () -> "the counts are " + counts() + " in state " + streams.state(), 30);
        }

        Map<String, Long> counts() {
            Map<String, Long> counts = new TreeMap<>();
            try {
                ReadOnlyKeyValueStore<String, Long> store =
                    streams.store(StoreQueryParameters.fromNameAndType("counts", QueryableStoreTypes.keyValueStore()));
                try (KeyValueIterator<String, Long> all = store.all()) {
                    all.forEachRemaining(each -> counts.put(each.key, each.value));
                }
            } catch (InvalidStateStoreException notYet) {
                // Its partitions have not been assigned or restored.
            }
            return counts;
        }

        @Override
        public void close() throws Exception {
            streams.close(CloseOptions.timeout(Duration.ofSeconds(15)).withGroupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
            Child.remove(place);
        }
    }
}
