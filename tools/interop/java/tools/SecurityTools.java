import static org.apache.kafka.common.acl.AclOperation.*;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeConsumerGroupsOptions;
import org.apache.kafka.clients.admin.DescribeTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.ThrottlingQuotaExceededException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.errors.UnacceptableCredentialException;
import org.apache.kafka.common.quota.ClientQuotaEntity;

/** Kafka's tools where everybody has to log in: an administrator makes users, rules and quotas, and others see what is theirs. */
final class SecurityTools {
    /** Bytes a second that the least that is written here is above, also over ten seconds, in which Apache Kafka counts. */
    private static final double LOW = 5_000;
    private static final int PARTITIONS = 12;

    private SecurityTools() {}

    static void register(Suite suite) {
        suite.behaviour("security.tool.users", SecurityTools::users);
        suite.behaviour("security.tool.rules", SecurityTools::rules);
        suite.behaviour("security.tool.prefixes", SecurityTools::prefixes);
        suite.behaviour("security.tool.visible", SecurityTools::visible);
        suite.behaviour("security.tool.operations", SecurityTools::operations);
        suite.behaviour("security.tool.quotas", SecurityTools::quotas);
        suite.behaviour("security.tool.precedence", SecurityTools::precedence);
        suite.behaviour("security.tool.changes", SecurityTools::changes);
    }

    private static Class<?> configs() throws ClassNotFoundException {
        return Tools.find("org.apache.kafka.tools.ConfigCommand", "kafka.admin.ConfigCommand");
    }

    private static Class<?> acls() throws ClassNotFoundException {
        return Tools.find("org.apache.kafka.tools.AclCommand", "kafka.admin.AclCommand");
    }

    static String run(Suite.Context context, Security.Login login, Class<?> tool, String... arguments) throws Exception {
        Path file = Files.createTempFile("interop", ".properties");
        try {
            store(login.settings(context), file);
            List<String> all = new ArrayList<>(List.of("--command-config", file.toString()));
            all.addAll(List.of(arguments));
            return Tools.run(context, tool, all.toArray(String[]::new));
        } finally {
            Files.delete(file);
        }
    }

    private static void store(Map<String, Object> settings, Path file) throws IOException {
        Properties properties = new Properties();
        settings.forEach((name, value) -> properties.put(name, value.toString()));
        try (OutputStream out = Files.newOutputStream(file)) {
            properties.store(out, null);
        }
    }

    /** What a tool says when it does not do what it is asked for. */
    private static String refused(Suite.Context context, Class<?> tool, String... arguments) throws Exception {
        PrintStream errors = System.err;
        ByteArrayOutputStream said = new ByteArrayOutputStream();
        System.setErr(new PrintStream(said, true, StandardCharsets.UTF_8));
        try {
            run(context, Security.ADMIN, tool, arguments);
        } catch (AssertionError error) {
            return error.getMessage() + said.toString(StandardCharsets.UTF_8);
        } finally {
            System.setErr(errors);
        }
        throw new AssertionError(tool.getSimpleName() + " was content with " + String.join(" ", arguments));
    }

    /** A user whom kafka-configs makes, without any right. */
    private static Security.Login make(Suite.Context context, String what) throws Exception {
        Security.Login login = new Security.Login(context.name(what), what + "-secret");
        run(context, Security.ADMIN, configs(), "--alter", "--entity-type", "users", "--entity-name", login.user(),
            "--add-config", "SCRAM-SHA-512=[password=" + login.password() + "]");
        return login;
    }

    private static void users(Suite.Context context) throws Exception {
        String name = context.name("tool-user");
        String[] user = {"--entity-type", "users", "--entity-name", name};
        Security.Login login = new Security.Login(name, "s1");
        run(context, Security.ADMIN, configs(), Tools.and(user, "--alter", "--add-config", "SCRAM-SHA-512=[iterations=8192,password=s1]"));
        String described = run(context, Security.ADMIN, configs(), Tools.and(user, "--describe"));
        Tools.says(described, "SCRAM-SHA-512=iterations=8192");
        Suite.check(!described.contains("s1") && !described.contains("salt") && !described.contains("key"), "too much is told: " + described);
        String topic = context.name("tool-user");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + name, "--producer", "--topic", topic);
        try (KafkaProducer<byte[], byte[]> producer = Security.writer(context, login)) {
            Security.write(producer, topic, "here");
        }
        refused(context, configs(), Tools.and(user, "--alter", "--add-config", "SCRAM-SHA-512=[iterations=100,password=s1]"));
        try (Admin admin = Security.admin(context, Security.ADMIN)) {
            // The broker refuses it too, to whoever does not look himself.
            ScramCredentialInfo few = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 100);
            Suite.fails(UnacceptableCredentialException.class, "100 iterations",
                () -> Clients.get(admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(name, few, "s1"))).all()));
        }
        refused(context, configs(), Tools.and(user, "--alter", "--add-config", "SCRAM-SHA-1=[password=s1]"));
        run(context, Security.ADMIN, configs(), Tools.and(user, "--alter", "--delete-config", "SCRAM-SHA-512"));
        Tools.says(refused(context, configs(), Tools.and(user, "--alter", "--delete-config", "SCRAM-SHA-512")), "ResourceNotFoundException");
    }

    private static KafkaConsumer<byte[], byte[]> reader(Suite.Context context, Security.Login login, String group, String protocol) throws IOException {
        Map<String, Object> settings = login.settings(context);
        settings.put("group.protocol", protocol);
        return Clients.consumer(context, group, settings);
    }

    private static void rules(Suite.Context context) throws Exception {
        String topic = context.name("tool-rules");
        Security.Login writer = make(context, "tool-writer");
        Security.Login reader = make(context, "tool-reader");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + writer.user(), "--producer", "--topic", topic);
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + reader.user(), "--consumer", "--topic", topic,
            "--group", context.name("tool-rules"));
        // By its defaults, with which a producer is idempotent.
        try (KafkaProducer<byte[], byte[]> producer = Security.writer(context, writer)) {
            Security.write(producer, topic, "one");
        }
        Security.cannotWrite(context, writer, context.name("tool-other-rules"), TopicAuthorizationException.class);
        for (String protocol : List.of("classic", "consumer")) {
            try (KafkaConsumer<byte[], byte[]> consumer = reader(context, reader, "tool-rules", protocol)) {
                consumer.subscribe(List.of(topic));
                Suite.equal(Clients.values(Clients.take(consumer, 1)), List.of("one"), "records by the protocol " + protocol);
            }
            try (KafkaConsumer<byte[], byte[]> consumer = reader(context, reader, "tool-others", protocol)) {
                consumer.subscribe(List.of(topic));
                Suite.fails(GroupAuthorizationException.class, "reading in another group", () -> Clients.take(consumer, 1));
            }
        }
    }

    private static void prefixes(Suite.Context context) throws Exception {
        String stem = context.name("tool-app") + "-";
        String open = stem + "open";
        String secret = stem + "secret";
        Security.Login login = make(context, "tool-prefixes");
        String user = "User:" + login.user();
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "Read", "--topic", stem, "--resource-pattern-type", "prefixed");
        run(context, Security.ADMIN, acls(), "--add", "--deny-principal", user, "--operation", "Read", "--topic", secret);
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "Read", "--group", "*");
        try (KafkaProducer<byte[], byte[]> producer = Security.writer(context, Security.ALICE)) {
            for (String topic : List.of(open, secret)) Security.write(producer, topic, topic);
        }
        Set<String> refused = new HashSet<>();
        List<String> read = new ArrayList<>();
        try (KafkaConsumer<byte[], byte[]> consumer = reader(context, login, "tool-prefixes", "classic")) {
            consumer.subscribe(Pattern.compile(Pattern.quote(stem) + ".*"));
            Suite.until(() -> {
                try {
                    consumer.poll(Duration.ofMillis(200)).forEach(each -> read.add(Clients.text(each.value())));
                } catch (TopicAuthorizationException error) {
                    refused.addAll(error.unauthorizedTopics());
                }
                return !read.isEmpty() && !refused.isEmpty();
            }, "a reader of all topics that begin so gets those that it may read, and is told of the other");
        }
        Suite.equal(read, List.of(open), "records");
        Suite.equal(refused, Set.of(secret), "topics that are refused");
        String[] matching = {"--resource-pattern-type", "match", "--topic", secret};
        Tools.says(run(context, Security.ADMIN, acls(), Tools.and(matching, "--list")), "permissionType=ALLOW", "permissionType=DENY");
        run(context, Security.ADMIN, acls(), "--remove", "--force", "--topic", stem, "--resource-pattern-type", "prefixed");
        run(context, Security.ADMIN, acls(), "--remove", "--force", "--topic", secret);
        String left = run(context, Security.ADMIN, acls(), Tools.and(matching, "--list"));
        Suite.check(!left.contains(user), "a rule is left: " + left);
        try (KafkaConsumer<byte[], byte[]> consumer = reader(context, login, "tool-prefixes", "classic")) {
            consumer.subscribe(List.of(open));
            Suite.fails(TopicAuthorizationException.class, "reading when the rules are gone", () -> Clients.take(consumer, 1));
        }
    }

    private static void visible(Suite.Context context) throws Exception {
        String mine = context.name("tool-mine");
        String other = context.name("tool-other");
        Security.exchange(context, Security.ALICE, mine, "tool-mine");
        Security.exchange(context, Security.ALICE, other, "tool-other");
        Security.Login login = make(context, "tool-visible");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--operation", "Describe", "--topic", mine, "--group", mine);
        // kafka-topics tells of the settings, too.
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--operation", "DescribeConfigs", "--topic", mine);
        Class<?> topics = Tools.find("org.apache.kafka.tools.TopicCommand");
        Suite.equal(run(context, login, topics, "--list").lines().toList(), List.of(mine), "topics listed");
        String described = run(context, login, topics, "--describe");
        Suite.check(described.contains(mine) && !described.contains(other), "topics described: " + described);
        String groups = run(context, login, Tools.find("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"), "--describe", "--all-groups");
        Suite.check(groups.contains(mine) && !groups.contains(other), "groups described: " + groups);
        // Without the right to make one a topic that is missing stays so.
        String missing = context.name("tool-missing");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--operation", "Write", "--topic", missing);
        Security.cannotWrite(context, login, missing, TopicAuthorizationException.class);
        Suite.check(!run(context, Security.ADMIN, topics, "--list").contains(missing), "a topic was made without a right to");
    }

    /** What a client is told that it may do: rules that deny count, and so does what a rule implies. */
    private static void operations(Suite.Context context) throws Exception {
        String what = "tool-operations";
        String topic = context.name(what);
        Security.exchange(context, Security.ALICE, topic, what);
        Security.Login login = make(context, what);
        String user = "User:" + login.user();
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "All", "--topic", context.name("tool-op"), "--resource-pattern-type", "prefixed");
        run(context, Security.ADMIN, acls(), "--add", "--deny-principal", user, "--operation", "Write", "--topic", topic);
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "Read", "--group", topic);
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "AlterConfigs", "--operation", "IdempotentWrite", "--cluster");
        Set<AclOperation> ofTopic = EnumSet.of(READ, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS);
        may(context, login, topic, ofTopic, EnumSet.of(READ, DESCRIBE), Set.of());
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", user, "--operation", "Describe", "--cluster");
        may(context, login, topic, ofTopic, EnumSet.of(READ, DESCRIBE), EnumSet.of(DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE));
        ofTopic.add(WRITE);
        may(context, Security.ADMIN, topic, ofTopic, EnumSet.of(READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS),
            EnumSet.of(CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE));
    }

    /** The group is called like the topic. */
    private static void may(Suite.Context context, Security.Login login, String name, Set<AclOperation> ofTopic, Set<AclOperation> ofGroup, Set<AclOperation> ofCluster)
        throws Exception {
        try (Admin admin = Security.admin(context, login)) {
            DescribeTopicsOptions topics = new DescribeTopicsOptions().includeAuthorizedOperations(true);
            Suite.equal(Clients.get(admin.describeTopics(List.of(name), topics).allTopicNames()).get(name).authorizedOperations(), ofTopic, "what " + login.user() + " may do with the topic");
            DescribeConsumerGroupsOptions groups = new DescribeConsumerGroupsOptions().includeAuthorizedOperations(true);
            Suite.equal(Clients.get(admin.describeConsumerGroups(List.of(name), groups).all()).get(name).authorizedOperations(), ofGroup, "what " + login.user() + " may do with the group");
            DescribeClusterOptions cluster = new DescribeClusterOptions().includeAuthorizedOperations(true);
            Suite.equal(Clients.get(admin.describeCluster(cluster).authorizedOperations()), ofCluster, "what " + login.user() + " may do with the cluster");
        }
    }

    /** For how long a producer of one large record is told to wait. */
    private static double throttled(Suite.Context context, Security.Login login, String topic, String client) throws Exception {
        Map<String, Object> settings = login.settings(context);
        settings.put("client.id", client);
        try (KafkaProducer<byte[], byte[]> producer = Clients.producer(context.bootstrap, settings)) {
            Security.write(producer, topic, "x".repeat(100_000));
            double longest = producer.metrics().entrySet().stream().filter(each -> each.getKey().name().equals("produce-throttle-time-max"))
                .mapToDouble(each -> (Double) each.getValue().metricValue()).max().orElse(0);
            producer.close(Duration.ZERO);
            return longest;
        }
    }

    /** Whose a quota is: a name, null for everybody, or nothing. */
    private record Whose(Optional<String> user, Optional<String> client, boolean isLow) {
        private static final Optional<String> EVERYBODY = Optional.of("");

        Map<String, String> entity() {
            Map<String, String> entity = new HashMap<>();
            user.ifPresent(name -> entity.put(ClientQuotaEntity.USER, name.isEmpty() ? null : name));
            client.ifPresent(name -> entity.put(ClientQuotaEntity.CLIENT_ID, name.isEmpty() ? null : name));
            return entity;
        }
    }

    /** All eight kinds of quotas, the most particular last: each time the new one counts. Those for everybody are high, for others run here. */
    private static void precedence(Suite.Context context) throws Exception {
        String topic = context.name("tool-precedence");
        Security.Login login = make(context, "tool-precedence");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--producer", "--topic", topic);
        Optional<String> all = Whose.EVERYBODY;
        Optional<String> none = Optional.empty();
        Optional<String> client = Optional.of(topic);
        Optional<String> user = Optional.of(login.user());
        List<Whose> quotas = List.of(new Whose(none, all, false), new Whose(none, client, true), new Whose(all, none, false), new Whose(all, all, false),
            new Whose(all, client, true), new Whose(user, none, false), new Whose(user, all, true), new Whose(user, client, false));
        try (Admin admin = Security.admin(context, Security.ADMIN)) {
            try {
                for (Whose each : quotas) {
                    Security.limit(admin, each.entity(), "producer_byte_rate", each.isLow ? LOW : 1e12);
                    // What was written with one quota of this user and client counts in the next, so some rest.
                    String by = each.client.equals(all) && each.user.equals(user) ? topic + "-other" : topic;
                    Suite.equal(throttled(context, login, topic, by) > 0, each.isLow, "whether a producer waits with a quota for " + each.entity());
                }
            } finally {
                for (Whose each : quotas) Security.limit(admin, each.entity(), "producer_byte_rate", null);
            }
        }
    }

    /** Who makes topics faster than he may is refused; clients that try again have them all in the end. */
    private static void changes(Suite.Context context) throws Exception {
        String stem = context.name("tool-changes");
        Security.Login login = make(context, "tool-changes");
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--operation", "Create", "--operation", "Describe",
            "--topic", stem, "--resource-pattern-type", "prefixed");
        run(context, Security.ADMIN, configs(), "--alter", "--entity-type", "users", "--entity-name", login.user(), "--add-config", "controller_mutation_rate=5");
        Set<String> made = new HashSet<>();
        try (Admin admin = Security.admin(context, login)) {
            CreateTopicsOptions once = new CreateTopicsOptions().retryOnQuotaViolation(false);
            // Some are free, for who has made none for a while.
            Suite.fails(ThrottlingQuotaExceededException.class, "making topics without a pause", () -> {
                for (int number = 0; number < 10; number++) {
                    Clients.get(admin.createTopics(List.of(new NewTopic(stem + number, PARTITIONS, (short) 1)), once).all());
                    made.add(stem + number);
                }
            });
            made.add(stem + "patient");
            Clients.get(admin.createTopics(List.of(new NewTopic(stem + "patient", PARTITIONS, (short) 1))).all());
        }
        // The tool leaves it to who types.
        made.add(stem + "typed");
        Class<?> topics = Tools.find("org.apache.kafka.tools.TopicCommand");
        Suite.until(() -> {
            try {
                run(context, login, topics, "--create", "--topic", stem + "typed", "--partitions", "1", "--replication-factor", "1");
                return true;
            } catch (Exception | AssertionError refused) {
                return false;
            }
        }, "kafka-topics makes a topic when the quota has paid for the last one");
        Suite.equal(Set.copyOf(run(context, login, topics, "--list").lines().toList()), made, "topics");
    }

    private static void quotas(Suite.Context context) throws Exception {
        String topic = context.name("tool-quotas");
        Security.Login login = make(context, "tool-quotas");
        String[] user = {"--entity-type", "users", "--entity-name", login.user()};
        run(context, Security.ADMIN, acls(), "--add", "--allow-principal", "User:" + login.user(), "--producer", "--topic", topic);
        run(context, Security.ADMIN, configs(), Tools.and(user, "--alter", "--add-config", "producer_byte_rate=5000,consumer_byte_rate=1048576"));
        Tools.says(run(context, Security.ADMIN, configs(), Tools.and(user, "--describe")), "producer_byte_rate=5000", "consumer_byte_rate=1048576");
        Suite.check(throttled(context, login, topic, topic) > 0, "a producer above its quota was not told to wait");
        run(context, Security.ADMIN, configs(), Tools.and(user, "--alter", "--delete-config", "producer_byte_rate,consumer_byte_rate"));
        String left = run(context, Security.ADMIN, configs(), Tools.and(user, "--describe"));
        Suite.check(!left.contains("byte_rate"), "a quota is left: " + left);
        Suite.equal(throttled(context, login, topic, topic), 0.0, "how long a producer without a quota was told to wait");
    }
}
