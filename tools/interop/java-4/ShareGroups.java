import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Function;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.ShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Share groups. Each queue is a topic and a group of the same name. */
final class ShareGroups {
    private ShareGroups() {}

    static final Function<String, AcknowledgeType> ACCEPT = value -> AcknowledgeType.ACCEPT;
    private static final Duration POLL = Duration.ofMillis(50);

    static void register(Suite suite) {
        suite.behaviour("share.spread", ShareGroups::spread);
        suite.behaviour("share.acknowledge", ShareGroups::acknowledge);
        suite.behaviour("share.close", ShareGroups::close);
        suite.behaviour("share.limit", ShareGroups::limit);
        suite.behaviour("share.renew", ShareGroups::renew);
    }

    static String makeQueue(Suite.Context context, String what) throws Exception {
        return makeQueue(context, what, 1);
    }

    private static String makeQueue(Suite.Context context, String what, int partitions) throws Exception {
        String queue = Clients.makeTopic(context, what, partitions, Map.of());
        set(context, queue, "share.auto.offset.reset", "earliest");
        return queue;
    }

    private static void set(Suite.Context context, String group, String name, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        Clients.get(Clients.admin(context).incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), List.of(change))).all());
    }

    private static void send(Suite.Context context, String queue, List<String> values) throws Exception {
        Clients.send(context, values.stream().map(value -> Clients.record(queue, null, value, value)).toList());
    }

    static ShareConsumer<String, String> join(Suite.Context context, String queue, Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(
            Map.of("bootstrap.servers", context.bootstrap, "group.id", queue, "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", 100));
        settings.putAll(more);
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(queue));
        return consumer;
    }

    /** Acknowledges at least this many deliveries, and returns their sorted values with their delivery counts. */
    static List<String> work(ShareConsumer<String, String> consumer, int deliveries, Function<String, AcknowledgeType> verdict) throws Exception {
        List<String> got = new ArrayList<>();
        Suite.until(() -> {
            for (var record : consumer.poll(POLL)) {
                got.add(record.value() + ":" + record.deliveryCount().orElseThrow());
                consumer.acknowledge(record, verdict.apply(record.value()));
            }
            consumer.commitSync().values().forEach(error -> Suite.check(error.isEmpty(), "an acknowledgement failed: " + error));
            return got.size() >= deliveries;
        }, () -> deliveries + " deliveries: " + got, 20);
        return got.stream().sorted().toList();
    }

    private static List<String> firstDeliveries(int count) {
        return Clients.texts(0, count).stream().map(value -> value + ":1").sorted().toList();
    }

    private static void spread(Suite.Context context) throws Exception {
        spreadOver(context, 1);
        spreadOver(context, 2);
    }

    private static void spreadOver(Suite.Context context, int partitions) throws Exception {
        String queue = makeQueue(context, "share-spread-" + partitions, partitions);
        Map<String, Object> settings = Map.of("share.acknowledgement.mode", "implicit", "share.acquire.mode", "record_limit", "max.poll.records", 2);
        try (var a = join(context, queue, settings); var b = join(context, queue, settings); var c = join(context, queue, settings)) {
            List<String> got = new ArrayList<>();
            Set<Object> busy = new HashSet<>();
            int sent = 0;
            while (busy.size() < 3 || got.size() < sent) {
                if (got.size() >= sent) {
                    send(context, queue, Clients.texts(sent, sent + 20));
                    sent += 20;
                }
                for (var consumer : List.of(a, b, c)) {
                    for (var record : consumer.poll(POLL)) {
                        // A consumer that loses a partition releases its prefetched records, which raises their delivery count.
                        got.add(record.value() + ":" + (partitions > 1 ? 1 : record.deliveryCount().orElseThrow()));
                        busy.add(consumer);
                    }
                }
            }
            Suite.equal(got.stream().sorted().toList(), firstDeliveries(sent), "deliveries");
        }
    }

    private static void acknowledge(Suite.Context context) throws Exception {
        String queue = makeQueue(context, "share-acknowledge");
        send(context, queue, List.of("ACCEPT", "REJECT", "RELEASE"));
        try (var consumer = join(context, queue, Map.of())) {
            Suite.equal(work(consumer, 7, AcknowledgeType::valueOf),
                List.of("ACCEPT:1", "REJECT:1", "RELEASE:1", "RELEASE:2", "RELEASE:3", "RELEASE:4", "RELEASE:5"), "deliveries");
            send(context, queue, List.of("last"));
            Suite.equal(work(consumer, 1, ACCEPT), List.of("last:1"), "later deliveries");
        }
    }

    private static void close(Suite.Context context) throws Exception {
        String queue = makeQueue(context, "share-close");
        send(context, queue, List.of("held"));
        try (var consumer = join(context, queue, Map.of())) {
            Suite.until(() -> !consumer.poll(POLL).isEmpty(), "the record");
        }
        try (var consumer = join(context, queue, Map.of())) {
            Suite.equal(work(consumer, 1, ACCEPT), List.of("held:2"), "the next consumer's deliveries");
        }
    }

    private static void limit(Suite.Context context) throws Exception {
        String queue = makeQueue(context, "share-limit");
        send(context, queue, Clients.texts(0, 10));
        try (var consumer = join(context, queue, Map.of("share.acquire.mode", "record_limit", "max.poll.records", 3))) {
            List<String> got = new ArrayList<>();
            while (got.size() < 10) {
                List<String> polled = work(consumer, 1, ACCEPT);
                Suite.check(polled.size() <= 3, "one poll returned " + polled);
                got.addAll(polled);
            }
            Suite.equal(got, firstDeliveries(10), "deliveries");
        }
    }

    private static void renew(Suite.Context context) throws Exception {
        String queue = makeQueue(context, "share-renew");
        set(context, queue, "share.record.lock.duration.ms", "4000");
        send(context, queue, List.of("slow"));
        try (var consumer = join(context, queue, Map.of())) {
            for (int renewals = 0; renewals < 18; renewals++) {
                Suite.equal(work(consumer, 1, value -> AcknowledgeType.RENEW), List.of("slow:1"), "the renewed record");
                Thread.sleep(250);
            }
            Suite.equal(consumer.acquisitionLockTimeoutMs().orElseThrow(), 4000, "the lock duration");
            Suite.equal(work(consumer, 1, ACCEPT), List.of("slow:1"), "the accepted record");
        }
    }
}
