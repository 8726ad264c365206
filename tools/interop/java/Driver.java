import java.util.List;

/** The Java clients, and Kafka's own tools where they are on the class path: what is asked is in ../behaviours.json. */
public final class Driver {
    private Driver() {}

    public static void main(String[] arguments) throws ReflectiveOperationException {
        Suite suite = new Suite();
        // Each client has those that stand for something of its own; not every version has its tools in the registry.
        for (String part : List.of("Records", "Groups", "Administration", "Transactions", "Security", "Newer", "ShareGroups", "ShareTools", "Tools", "SecurityTools", "DelegationTokens", "Cluster", "Connect", "Streams", "StreamsGroups", "Rights", "Flink")) {
            if (Driver.class.getResource(part + ".class") != null) Class.forName(part).getDeclaredMethod("register", Suite.class).invoke(null, suite);
        }
        suite.main(arguments);
    }
}
