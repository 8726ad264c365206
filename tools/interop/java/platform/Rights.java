import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

/** What is built on Kafka, as users with no more rights than Kafka's documentation asks for. When one is taken away, the broker says which. */
final class Rights {
    private Rights() {}

    static void register(Suite suite) {
        suite.behaviour("security.platform.streams", Rights::streams);
        suite.behaviour("security.platform.connect", Rights::connect);
    }

    private static AclBinding rule(Security.Login login, ResourceType kind, PatternType pattern, String name, AclOperation operation) {
        AccessControlEntry entry = new AccessControlEntry("User:" + login.user(), "*", operation, AclPermissionType.ALLOW);
        return new AclBinding(new ResourcePattern(kind, name, pattern), entry);
    }

    private static List<AclBinding> onTopic(Security.Login login, String topic, AclOperation... operations) {
        return Arrays.stream(operations).map(each -> rule(login, ResourceType.TOPIC, PatternType.LITERAL, topic, each)).toList();
    }

    @SafeVarargs
    private static void allow(Admin admin, List<AclBinding>... rules) throws Exception {
        Clients.get(admin.createAcls(Stream.of(rules).flatMap(List::stream).toList()).all());
    }

    /**
     * Revokes a right and waits until the audit log reports a denial of one of `operations`. A client may be denied Describe first,
     * which the right implies. Apache Kafka has a different audit log, which is not checked.
     */
    private static void withhold(Suite.Context context, Admin admin, AclBinding right, List<String> operations, Suite.Attempt needing) throws Exception {
        Clients.get(admin.deleteAcls(List.of(right.toFilter())).all());
        needing.run();
        Path audit = context.secured.resolve("audit");
        if (!Files.exists(audit)) return;
        List<String> wanted = List.of("\"event\":\"refusal\"", "\"principal\":\"" + right.entry().principal() + "\"",
            "\"resource\":\"" + right.pattern().resourceType().name().toLowerCase() + "\"", "\"name\":\"" + right.pattern().name() + "\"");
        Suite.until(() -> {
            try (Stream<String> lines = Files.lines(audit)) {
                return lines.filter(line -> wanted.stream().allMatch(line::contains))
                    .anyMatch(line -> operations.stream().anyMatch(each -> line.contains("\"operation\":\"" + each + "\"")));
            } catch (IOException error) {
                throw new AssertionError(error);
            }
        }, () -> "the broker writes down that " + right + " is missing", 30);
    }

    private static void make(Admin admin, String... topics) throws Exception {
        Clients.get(admin.createTopics(Stream.of(topics).map(topic -> new NewTopic(topic, 1, (short) 1)).toList()).all());
    }

    /** Reads its topic, writes the other one, and owns what begins with the application's id: Streams makes topics and a group there. */
    private static void streams(Suite.Context context) throws Exception {
        String from = context.name("rights-words");
        String to = context.name("rights-counts");
        String application = context.name("rights-streams");
        Path place = Files.createTempDirectory("interop-rights-");
        try (Admin admin = Security.admin(context, Security.ADMIN); KafkaProducer<byte[], byte[]> producer = Security.writer(context, Security.ALICE);
            KafkaConsumer<byte[], byte[]> reader = Security.reader(context, Security.ALICE, "rights-counts", to)) {
            make(admin, from, to);
            Security.Login login = Security.user(context, admin, "streams", "streams-secret");
            AclBinding writes = rule(login, ResourceType.TOPIC, PatternType.LITERAL, to, AclOperation.WRITE);
            allow(admin, onTopic(login, from, AclOperation.READ), List.of(writes, rule(login, ResourceType.TOPIC, PatternType.PREFIXED, application, AclOperation.ALL),
                rule(login, ResourceType.GROUP, PatternType.PREFIXED, application, AclOperation.ALL)));
            Properties settings = new Properties();
            settings.putAll(login.settings(context));
            settings.putAll(Map.of(
                StreamsConfig.APPLICATION_ID_CONFIG, application,
                StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, context.bootstrap,
                StreamsConfig.STATE_DIR_CONFIG, place.toString(),
                StreamsConfig.REPLICATION_FACTOR_CONFIG, 1,
                StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 200,
                StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0,
                StreamsConfig.consumerPrefix("auto.offset.reset"), "earliest"));
            StreamsBuilder builder = new StreamsBuilder();
            builder.stream(from, Consumed.with(Serdes.ByteArray(), Serdes.String())).groupBy((none, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count().toStream().mapValues(count -> "" + count).to(to, Produced.with(Serdes.String(), Serdes.String()));
            try (KafkaStreams program = new KafkaStreams(builder.build(), settings)) {
                program.start();
                for (int count = 0; count < 3; count++) Security.write(producer, from, "word");
                Suite.equal(Clients.values(Clients.take(reader, 3)), List.of("1", "2", "3"), "counts");
                // Write implies Describe. A producer that loses both may lose the partition's leader before it sends the batch, and
                // closing the application then waits for the delivery timeout.
                allow(admin, onTopic(login, to, AclOperation.DESCRIBE));
                withhold(context, admin, writes, List.of("Write"), () -> Security.write(producer, from, "word"));
            }
        } finally {
            Child.remove(place);
        }
    }

    /** For the clients of a worker, each kind of which has settings of its own. */
    private static Map<String, String> each(Map<String, Object> settings, String... prefixes) {
        Map<String, String> all = new HashMap<>();
        for (String prefix : prefixes) settings.forEach((name, value) -> all.put(prefix + name, value.toString()));
        return all;
    }

    /** A worker with a source, a sink, and MirrorMaker's source, which here copies into the cluster that it reads from. */
    private static void connect(Suite.Context context) throws Exception {
        Path place = Files.createTempDirectory("interop-rights-");
        Path from = Files.createFile(place.resolve("from"));
        Path to = place.resolve("to");
        String topic = context.name("rights-lines");
        String sink = context.name("rights-sink");
        String group = "rights-connect";
        try (Admin admin = Security.admin(context, Security.ADMIN)) {
            make(admin, topic);
            Security.Login login = Security.user(context, admin, "connect", "connect-secret");
            for (String kind : List.of("config", "offset", "status")) {
                allow(admin, onTopic(login, context.name(group + "-" + kind), AclOperation.CREATE, AclOperation.DESCRIBE_CONFIGS, AclOperation.READ, AclOperation.WRITE));
            }
            AclBinding reads = rule(login, ResourceType.GROUP, PatternType.LITERAL, "connect-" + sink, AclOperation.READ);
            allow(admin, List.of(reads, rule(login, ResourceType.GROUP, PatternType.LITERAL, context.name(group), AclOperation.READ)),
                onTopic(login, topic, AclOperation.READ, AclOperation.WRITE, AclOperation.DESCRIBE_CONFIGS),
                onTopic(login, "here." + topic, AclOperation.CREATE, AclOperation.WRITE, AclOperation.ALTER, AclOperation.ALTER_CONFIGS),
                onTopic(login, "mm2-offset-syncs.there.internal", AclOperation.CREATE, AclOperation.WRITE));
            List<String> settings = new ArrayList<>(Connect.worker(context, group));
            each(login.settings(context), "", "producer.", "consumer.", "admin.").forEach((name, value) -> settings.add(name + "=" + value));
            List<String> written = new ArrayList<>();
            try (Connect.Worker worker = new Connect.Worker(context, Files.write(place.resolve("worker.properties"), settings))) {
                worker.configure(context.name("rights-source"), Map.of("connector.class", "FileStreamSource", "file", from.toString(), "topic", topic));
                worker.configure(sink, Map.of("connector.class", "FileStreamSink", "file", to.toString(), "topics", topic));
                Map<String, String> mirror = each(login.settings(context), "source.cluster.", "target.cluster.");
                mirror.putAll(Map.of("connector.class", "org.apache.kafka.connect.mirror.MirrorSourceConnector", "topics", topic,
                    "source.cluster.alias", "here", "target.cluster.alias", "there", "source.cluster.bootstrap.servers", context.bootstrap,
                    "target.cluster.bootstrap.servers", context.bootstrap, "replication.factor", "1", "offset-syncs.topic.replication.factor", "1",
                    // Rules are copied by who may make some.
                    "sync.topic.acls.enabled", "false"));
                mirror.putAll(Map.of("key.converter", "org.apache.kafka.connect.converters.ByteArrayConverter",
                    "value.converter", "org.apache.kafka.connect.converters.ByteArrayConverter"));
                worker.configure(context.name("rights-mirror"), mirror);
                Connect.write(from, written);
                Connect.arrive(to, written);
                try (KafkaConsumer<byte[], byte[]> reader = Security.reader(context, Security.ALICE, "rights-copy", "here." + topic)) {
                    Suite.equal(Clients.values(Clients.take(reader, written.size())), written, "lines that MirrorMaker has copied");
                }
                withhold(context, admin, reads, List.of("Read", "Describe"), () -> {});
            }
        } finally {
            Child.remove(place);
        }
    }
}
