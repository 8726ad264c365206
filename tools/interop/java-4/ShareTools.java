import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.errors.GroupNotEmptyException;

/** Kafka's command line tools for share groups. */
final class ShareTools {
    private ShareTools() {}

    static void register(Suite suite) {
        suite.behaviour("tool.share-groups", ShareTools::groups);
        suite.behaviour("tool.share-console", ShareTools::console);
    }

    private static String run(Suite.Context context, String... arguments) throws Exception {
        return Tools.run(context, Tools.find("org.apache.kafka.tools.consumer.group.ShareGroupCommand"), arguments).replaceAll("\\s+", " ");
    }

    private static void groups(Suite.Context context) throws Exception {
        String queue = ShareGroups.makeQueue(context, "tool-share-groups");
        Clients.send(context, Clients.numbered(queue, 3));
        try (var consumer = ShareGroups.join(context, queue, Map.of("client.id", "worker"))) {
            ShareGroups.work(consumer, 3, ShareGroups.ACCEPT);
            Tools.says(run(context, "--list"), queue);
            Tools.says(run(context, "--describe", "--group", queue, "--state"), "Stable 1");
            Tools.says(run(context, "--describe", "--group", queue, "--members"), "worker", queue + ":0");
            var admin = Clients.admin(context);
            Suite.fails(GroupNotEmptyException.class, "deleting a group with members", () -> Clients.get(admin.deleteShareGroups(List.of(queue)).all()));
            Suite.fails(GroupNotEmptyException.class, "deleting its offsets", () -> Clients.get(admin.deleteShareGroupOffsets(queue, Set.of(queue)).all()));
        }
        run(context, "--reset-offsets", "--group", queue, "--topic", queue, "--to-earliest", "--execute");
        Tools.says(run(context, "--describe", "--group", queue, "--offsets"), queue + " 0 0 3");
        try (var consumer = ShareGroups.join(context, queue, Map.of())) {
            Suite.equal(ShareGroups.work(consumer, 3, ShareGroups.ACCEPT), List.of("0:1", "1:1", "2:1"), "deliveries after the reset");
        }
        Tools.says(run(context, "--delete-offsets", "--group", queue, "--topic", queue), "Successful");
        Tools.says(run(context, "--delete", "--group", queue), "successful");
        Suite.check(!run(context, "--list").contains(queue), "the group is still listed");
        Tools.says(Tools.run(context, Tools.find("org.apache.kafka.tools.FeatureCommand"), "describe"), "share.version", "streams.version");
    }

    private static void console(Suite.Context context) throws Exception {
        String queue = ShareGroups.makeQueue(context, "tool-share-console");
        Class<?> tool = Tools.find("org.apache.kafka.tools.consumer.ConsoleShareConsumer");
        for (String value : List.of("first", "second")) {
            Clients.send(context, List.of(Clients.record(queue, 0, null, value)));
            Tools.says(Tools.run(context, tool, "--topic", queue, "--group", queue, "--max-messages", "1", "--timeout-ms", "20000"), value);
        }
    }
}
