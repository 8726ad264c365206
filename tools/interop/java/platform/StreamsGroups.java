import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.StreamsGroupDescription;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.streams.StreamsConfig;

/** Kafka Streams with group.protocol=streams (KIP-1071), where the broker assigns the tasks. */
final class StreamsGroups {
    private static final String OFFSETS_TOPIC = "__consumer_offsets";
    private static final int KILLED_BROKER = 3;
    private static final long HEARTBEAT_INTERVAL_MS = 5000;

    private StreamsGroups() {}

    static void register(Suite suite) {
        suite.behaviour("platform.streams-group-once", context -> Streams.count(context, "streams", StreamsConfig.EXACTLY_ONCE_V2));
        suite.behaviour("platform.streams-group-killed", context -> Streams.killed(context, "streams"));
        suite.behaviour("platform.streams-group-migrate", StreamsGroups::migrate);
        suite.behaviour("platform.streams-group-tool", StreamsGroups::tool);
        suite.scenario(List.of("cluster.unregister", "cluster.streams-group"), StreamsGroups::failover);
    }

    static String typeOf(Suite.Context context, String application) throws Exception {
        return Clients.get(Clients.admin(context).listGroups().all()).stream().filter(each -> each.groupId().equals(context.name(application)))
            .map(each -> each.type().orElseThrow().toString().toLowerCase()).findAny().orElse("none");
    }

    private static StreamsGroupDescription describe(Suite.Context context, String group) throws Exception {
        return Clients.get(Clients.admin(context).describeStreamsGroups(List.of(group)).all()).get(group);
    }

    /** If a conversion lost the offsets, the words would be counted again. */
    private static void migrate(Suite.Context context) throws Exception {
        String words = Clients.makeTopic(context, "converted-words", 2, Map.of());
        Map<String, Long> wanted = new TreeMap<>();
        for (String protocol : List.of("classic", "streams", "classic")) {
            Streams.say(context, words, wanted);
            try (var program = new Streams.Program(context, "converted", Streams.words(words), Map.of("group.protocol", protocol))) {
                program.has(wanted);
                Suite.equal(typeOf(context, "converted"), protocol, "the group's type");
            }
        }
    }

    private static void tool(Suite.Context context) throws Exception {
        Class<?> tool = Tools.find("org.apache.kafka.tools.streams.StreamsGroupCommand");
        String words = Clients.makeTopic(context, "managed-words", 2, Map.of());
        String group = context.name("managed");
        Map<String, Long> wanted = new TreeMap<>();
        Streams.say(context, words, wanted);
        try (var program = new Streams.Program(context, "managed", Streams.words(words), Map.of("group.protocol", "streams"))) {
            program.has(wanted);
            Tools.says(Tools.run(context, tool, "--list"), group);
            Tools.says(Tools.run(context, tool, "--describe", "--group", group, "--state"), "Stable");
            Tools.says(Tools.run(context, tool, "--describe", "--group", group, "--members"), "0:[0,1]", "1:[0,1]");
            Tools.says(Tools.run(context, tool, "--describe", "--group", group), words);
        }
        Suite.equal(committed(context, group, words), wanted.values().stream().mapToLong(count -> count).sum(), "the committed offsets");
        Tools.run(context, tool, "--reset-offsets", "--group", group, "--all-input-topics", "--to-earliest", "--execute");
        Suite.equal(committed(context, group, words), 0L, "the offsets after the reset");
        Tools.says(Tools.run(context, tool, "--delete", "--group", group, "--delete-all-internal-topics"), "successful");
        Suite.equal(typeOf(context, "managed"), "none", "the deleted group's type");
        Cluster.await("the changelog's deletion", () -> !Clients.get(Clients.admin(context).listTopics().names()).contains(group + "-counts-changelog"));
    }

    private static long committed(Suite.Context context, String group, String topic) throws Exception {
        return Clients.get(Clients.admin(context).listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata()).entrySet().stream()
            .filter(each -> each.getKey().topic().equals(topic)).mapToLong(each -> each.getValue().offset()).sum();
    }

    /** Two instances of two threads with standby tasks lose their coordinator, and then one instance stops. */
    private static void failover(Suite.Context context, Consumer<String> shown) throws Exception {
        var admin = Clients.admin(context);
        String application = coordinatedBy(context, KILLED_BROKER);
        String group = context.name(application);
        String words = context.name("standby-words");
        Clients.get(admin.createTopics(List.of(new NewTopic(words, 4, (short) 3))).all());
        Map<String, Long> wanted = new TreeMap<>();
        Streams.say(context, words, wanted);
        var standby = new AlterConfigOp(new ConfigEntry("streams.num.standby.replicas", "1"), AlterConfigOp.OpType.SET);
        Clients.get(admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(standby))).all());
        try (var first = instance(context, application, words, 1)) {
            try (var second = instance(context, application, words, 2)) {
                Cluster.await("two endpoints with active and standby tasks", () -> first.streams.metadataForAllStreamsClients().stream()
                    .filter(each -> each.topicPartitions().size() == 4 && !each.standbyTopicPartitions().isEmpty()).count() == 2);
                Cluster.await("a stable group", () -> describe(context, group).groupState() == GroupState.STABLE);
                StreamsGroupDescription before = describe(context, group);
                Suite.equal(before.coordinator().id(), KILLED_BROKER, "the coordinator");
                Suite.equal(before.members().size(), 4, "the number of members");
                Cluster.unregister(context);
                shown.accept("cluster.unregister");
                Streams.say(context, words, wanted);
                Cluster.await("the counts of both instances", () -> {
                    Map<String, Long> counts = new HashMap<>(first.counts());
                    counts.putAll(second.counts());
                    return counts.equals(wanted);
                });
                // A member finds the new coordinator only when a heartbeat fails, and sends its request to leave only once.
                Thread.sleep(2 * HEARTBEAT_INTERVAL_MS);
                Suite.equal(memberIds(describe(context, group)), memberIds(before), "the members after the failover");
            }
            Cluster.await("the departure of the second instance", () -> describe(context, group).members().size() == 2);
            first.has(wanted);
        }
    }

    private static Set<String> memberIds(StreamsGroupDescription group) {
        return group.members().stream().map(each -> each.memberId()).collect(Collectors.toSet());
    }

    /** Nothing connects to the endpoint, which only identifies the instance. */
    private static Streams.Program instance(Suite.Context context, String application, String words, int number) throws Exception {
        return new Streams.Program(context, application, Streams.words(words), Map.of("group.protocol", "streams", "num.stream.threads", 2,
            "replication.factor", 3, "processing.guarantee", StreamsConfig.EXACTLY_ONCE_V2, "application.server", "instance.invalid:" + number));
    }

    /** Returns an application whose group has this coordinator. */
    private static String coordinatedBy(Suite.Context context, int broker) throws Exception {
        // The first request for any group creates the offsets topic.
        committed(context, context.name("standby"), "");
        var partitions = Clients.get(Clients.admin(context).describeTopics(List.of(OFFSETS_TOPIC)).allTopicNames()).get(OFFSETS_TOPIC).partitions();
        for (int number = 0; number < 1000; number++) {
            String application = "standby-" + number;
            if (partitions.get(Math.abs(context.name(application).hashCode() % partitions.size())).leader().id() == broker) return application;
        }
        throw new AssertionError("broker " + broker + " coordinates no group");
    }
}
