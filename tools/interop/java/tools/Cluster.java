import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Kafka's tools for clusters, and its consumer in a rack, against three brokers. */
final class Cluster {
    private Cluster() {}

    private static final String AS_FOLLOWER = "millrace_consumed_records_as_follower_total";

    static void register(Suite suite) {
        suite.behaviour("cluster.reassign", Cluster::reassign);
        suite.behaviour("cluster.elect", Cluster::elect);
        suite.behaviour("cluster.quorum", Cluster::quorum);
        suite.behaviour("cluster.features", Cluster::features);
        suite.behaviour("cluster.transaction-level", Cluster::transactionLevel);
        suite.behaviour("cluster.follower-fetch", Cluster::followerFetch);
    }

    /** A topic of one partition on these brokers, the first of which is the preferred leader. */
    private static String make(Suite.Context context, String what, Integer... replicas) throws Exception {
        String topic = context.name(what);
        Clients.get(Clients.admin(context).createTopics(List.of(new NewTopic(topic, Map.of(0, List.of(replicas))).configs(Map.of("min.insync.replicas", "1")))).all());
        inSync(context, topic, replicas.length);
        return topic;
    }

    private static TopicPartitionInfo describe(Suite.Context context, String topic) throws Exception {
        return Clients.get(Clients.admin(context).describeTopics(List.of(topic)).allTopicNames()).get(topic).partitions().get(0);
    }

    private static List<Integer> ids(List<Node> nodes) {
        return nodes.stream().map(Node::id).toList();
    }

    interface Question {
        boolean ask() throws Exception;
    }

    static void await(String what, Question question) throws Exception {
        long end = System.nanoTime() + Duration.ofSeconds(30).toNanos();
        while (!question.ask()) {
            Suite.check(System.nanoTime() < end, what + " never happens");
            Thread.sleep(50);
        }
    }

    private static void inSync(Suite.Context context, String topic, int replicas) throws Exception {
        await(topic + " in sync", () -> describe(context, topic).isr().size() == replicas);
    }

    private static Suite.Broker broker(Suite.Context context, int id) {
        return context.brokers.stream().filter(each -> each.id() == id).findFirst().orElseThrow();
    }

    private static long metric(Suite.Context context, int broker, String name) throws Exception {
        HttpRequest request = HttpRequest.newBuilder(URI.create("http://" + broker(context, broker).http() + "/metrics")).build();
        String text = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString()).body();
        List<String> lines = text.lines().filter(line -> line.startsWith(name)).toList();
        Suite.check(!lines.isEmpty(), "no metric " + name);
        return lines.stream().mapToLong(line -> Long.parseLong(line.substring(line.lastIndexOf(' ') + 1))).sum();
    }

    /** Runs kafka-reassign-partitions with a file that moves a topic's partition to these brokers. */
    private static String move(Suite.Context context, String topic, List<Integer> replicas, String... what) throws Exception {
        Path file = Files.createTempFile("interop", ".json");
        try {
            Files.writeString(file, "{\"version\": 1, \"partitions\": [{\"topic\": \"" + topic + "\", \"partition\": 0, \"replicas\": "
                + replicas.stream().map(String::valueOf).collect(Collectors.joining(",", "[", "]")) + "}]}");
            List<String> arguments = new ArrayList<>(List.of(what));
            arguments.addAll(List.of("--reassignment-json-file", file.toString()));
            return Tools.run(context, Tools.find("org.apache.kafka.tools.reassign.ReassignPartitionsCommand"), arguments.toArray(String[]::new));
        } finally {
            Files.delete(file);
        }
    }

    private static void reassign(Suite.Context context) throws Exception {
        String topic = make(context, "reassign", 1, 2);
        Clients.send(context, Clients.numbered(topic, 1000));
        Tools.says(move(context, topic, List.of(3, 2), "--execute"), "Current partition replica assignment", "Successfully started partition reassignment for " + topic + "-0");
        await("the end of the move", () -> move(context, topic, List.of(3, 2), "--verify").contains("Reassignment of partition " + topic + "-0 is completed"));
        Suite.equal(ids(describe(context, topic).replicas()), List.of(3, 2), "replicas");
        Class<?> tool = Tools.find("org.apache.kafka.tools.reassign.ReassignPartitionsCommand");
        Tools.says(Tools.run(context, tool, "--list"), "No partition reassignments found");
        // Nothing moves any more, so there is nothing to cancel; it says so and is content.
        Tools.says(move(context, topic, List.of(3, 2), "--cancel"), "None of the specified partition reassignments are active");
        Suite.equal(Clients.read(context, topic, 1000).size(), 1000, "records after the move");
    }

    private static void elect(Suite.Context context) throws Exception {
        String topic = make(context, "elect", 1, 2);
        // Another order has another preferred leader.
        move(context, topic, List.of(2, 1), "--execute");
        Class<?> tool = Tools.find("org.apache.kafka.tools.LeaderElectionCommand");
        String[] one = {"--election-type", "preferred", "--topic", topic, "--partition", "0"};
        // The cluster gives leaders back by itself, too, and may have been faster.
        Tools.says(Tools.run(context, tool, one), topic + "-0");
        await("the preferred leader", () -> describe(context, topic).leader().id() == 2);
        Tools.says(Tools.run(context, tool, one), "Valid replica already elected for partitions");
        Tools.run(context, tool, "--election-type", "preferred", "--all-topic-partitions");
        Tools.says(Tools.run(context, tool, "--election-type", "unclean", "--topic", topic, "--partition", "0"), "Valid replica already elected for partitions");
    }

    private static void quorum(Suite.Context context) throws Exception {
        Class<?> tool = Tools.find("org.apache.kafka.tools.MetadataQuorumCommand");
        String status = Tools.run(context, tool, "describe", "--status");
        Tools.says(status, "ClusterId:", "LeaderId:", "LeaderEpoch:", "HighWatermark:", "MaxFollowerLag:", "CurrentVoters:", "CurrentObservers:");
        for (Suite.Broker each : context.brokers) Tools.says(status, "\"id\": " + each.id());
        String replication = Tools.run(context, tool, "describe", "--replication", "--human-readable");
        Tools.says(replication, "NodeId", "LogEndOffset", "Lag", "LastFetchTimestamp", "LastCaughtUpTimestamp", "ms ago");
        Suite.equal(replication.lines().filter(line -> line.contains("Leader")).count(), 1L, "leaders");
        Suite.equal(replication.lines().filter(line -> line.contains("Follower")).count(), 2L, "followers");
    }

    private static void features(Suite.Context context) throws Exception {
        Class<?> tool = Tools.find("org.apache.kafka.tools.FeatureCommand");
        String described = Tools.run(context, tool, "describe");
        Tools.says(described, "Feature: millrace.version", "SupportedMinVersion: ", "FinalizedVersionLevel: ", "Epoch: ");
        // Levels only grow, and the one that the cluster is at may be asked for again.
        String level = described.replaceAll("(?s).*Feature: millrace.version\\b.*?FinalizedVersionLevel: (\\d+).*", "$1");
        Tools.says(Tools.run(context, tool, "upgrade", "--feature", "millrace.version=" + level), "millrace.version was upgraded to " + level + ".");
        // Kafka's own feature goes up and down.
        Tools.says(described, "Feature: transaction.version");
        Tools.says(Tools.run(context, tool, "downgrade", "--feature", "transaction.version=1"), "transaction.version was downgraded to 1.");
        Tools.says(Tools.run(context, tool, "upgrade", "--feature", "transaction.version=2"), "transaction.version was upgraded to 2.");
    }

    /** A producer chooses its flow by the level that it finds, so the transactional id of those who come and go changes its flow each time. */
    private static void transactionLevel(Suite.Context context) throws Exception {
        Class<?> tool = Tools.find("org.apache.kafka.tools.FeatureCommand");
        String topic = make(context, "level", 1, 2, 3);
        int next = 0;
        try (KafkaProducer<byte[], byte[]> stays = transactional(context, "stays")) {
            for (int level : List.of(1, 2, 1, 2)) {
                try (KafkaProducer<byte[], byte[]> comes = transactional(context, "comes")) {
                    List<KafkaProducer<byte[], byte[]>> both = List.of(stays, comes);
                    for (KafkaProducer<byte[], byte[]> each : both) {
                        each.beginTransaction();
                        Clients.get(each.send(Clients.record(topic, null, null, "" + next++)));
                    }
                    Tools.run(context, tool, level == 1 ? "downgrade" : "upgrade", "--feature", "transaction.version=" + level);
                    for (KafkaProducer<byte[], byte[]> each : both) {
                        Clients.get(each.send(Clients.record(topic, null, null, "" + next++)));
                        each.commitTransaction();
                        each.beginTransaction();
                        Clients.get(each.send(Clients.record(topic, null, null, "aborted")));
                        each.abortTransaction();
                    }
                }
            }
        }
        try (Numbers.Committed committed = new Numbers.Committed(context, topic)) {
            committed.areEachOnce(Clients.texts(0, next), "numbers");
        }
    }

    private static KafkaProducer<byte[], byte[]> transactional(Suite.Context context, String id) {
        KafkaProducer<byte[], byte[]> producer = Clients.producer(context.bootstrap, Map.of("transactional.id", context.name(id)));
        producer.initTransactions();
        return producer;
    }

    private static KafkaConsumer<byte[], byte[]> consumer(Suite.Context context, String rack) {
        Map<String, Object> settings = Clients.settings(context, null, Map.of("client.rack", rack, "group.protocol", "classic"));
        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private static List<String> read(KafkaConsumer<byte[], byte[]> consumer, int count) {
        List<String> values = new ArrayList<>();
        long end = System.nanoTime() + Duration.ofSeconds(20).toNanos();
        while (values.size() < count && System.nanoTime() < end) {
            for (ConsumerRecord<byte[], byte[]> each : consumer.poll(Duration.ofMillis(200))) values.add(Clients.text(each.value()));
        }
        return values;
    }

    private static void followerFetch(Suite.Context context) throws Exception {
        String topic = make(context, "rack", 1, 2, 3);
        List<String> numbers = IntStream.range(0, 1000).mapToObj(String::valueOf).toList();
        Clients.send(context, Clients.numbered(topic, 1000));
        long before = metric(context, 2, AS_FOLLOWER);
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(context, broker(context, 2).rack())) {
            consumer.assign(List.of(new TopicPartition(topic, 0)));
            Suite.equal(read(consumer, 1000), numbers, "what is read in the follower's rack");
            long served = metric(context, 2, AS_FOLLOWER) - before;
            Suite.equal(served, 1000L, "records that the follower served");
            Suite.equal(metric(context, 1, AS_FOLLOWER), 0L, "records that the leader served as a follower");
            // News comes from there, too.
            Clients.send(context, Clients.numbered(topic, 10));
            Suite.equal(read(consumer, 10), numbers.subList(0, 10), "what is read at the tail");
            Suite.equal(metric(context, 2, AS_FOLLOWER) - before, 1010L, "records that the follower served");
            // It is read on from the leader when the replica moves away from the rack.
            move(context, topic, List.of(1, 3), "--execute");
            await("the replica away", () -> !ids(describe(context, topic).replicas()).contains(2));
            Clients.send(context, Clients.numbered(topic, 10));
            Suite.equal(read(consumer, 10), numbers.subList(0, 10), "what is read after the replica is gone");
            Suite.equal(metric(context, 2, AS_FOLLOWER) - before, 1010L, "records that the follower served");
        }
    }

    private static List<TopicPartition> heldBy(Suite.Context context, int broker) throws Exception {
        Admin admin = Clients.admin(context);
        Set<String> names = Clients.get(admin.listTopics(new ListTopicsOptions().listInternal(true)).names());
        List<TopicPartition> held = new ArrayList<>();
        for (TopicDescription topic : Clients.get(admin.describeTopics(names).allTopicNames()).values()) {
            for (TopicPartitionInfo each : topic.partitions()) {
                if (ids(each.replicas()).contains(broker)) held.add(new TopicPartition(topic.name(), each.partition()));
            }
        }
        return held;
    }

    /** Kills broker 3 for good, so it runs last, within the failover scenario of StreamsGroups. */
    static void unregister(Suite.Context context) throws Exception {
        String topic = make(context, "dead", 1, 3);
        ProcessHandle.of(broker(context, 3).pid()).orElseThrow().destroyForcibly();
        await("a dead broker out of sync", () -> ids(describe(context, topic).isr()).equals(List.of(1)));
        Class<?> topics = Tools.find("org.apache.kafka.tools.TopicCommand");
        Tools.says(Tools.run(context, topics, "--describe", "--under-replicated-partitions"), topic);
        Class<?> tool = Tools.find("org.apache.kafka.tools.ClusterTool");
        Tools.says(Tools.run(tool, "", "list-endpoints", "--bootstrap-server", context.bootstrap, "--include-fenced-brokers"), "fenced");
        // What it holds goes to the others, the brokers' own topics too.
        Map<TopicPartition, Optional<NewPartitionReassignment>> moves = new HashMap<>();
        for (TopicPartition each : heldBy(context, 3)) moves.put(each, Optional.of(new NewPartitionReassignment(List.of(1, 2))));
        Clients.get(Clients.admin(context).alterPartitionReassignments(moves).all());
        await("all replicas away from the dead broker", () -> heldBy(context, 3).isEmpty());
        Tools.says(Tools.run(tool, "", "unregister", "--bootstrap-server", context.bootstrap, "--id", "3"), "Broker 3 is no longer registered.");
        Suite.check(!Tools.run(tool, "", "list-endpoints", "--bootstrap-server", context.bootstrap, "--include-fenced-brokers").contains(broker(context, 3).kafka().split(":")[1]),
            "the broker is still listed");
    }
}
