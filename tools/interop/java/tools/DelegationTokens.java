import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** kafka-delegation-tokens, and a producer that logs in with the token. */
final class DelegationTokens {
    private DelegationTokens() {}

    static void register(Suite suite) {
        suite.behaviour("security.tool.delegation", DelegationTokens::lifecycle);
    }

    private static void lifecycle(Suite.Context context) throws Exception {
        String created = tool(context, "--create", "--max-life-time-period", "-1", "--renewer-principal", "User:bob");
        String[] row = created.lines().filter(line -> line.contains("User:admin")).findFirst().orElseThrow().trim().split("\\s+");
        String id = row[0], hmac = row[1], topic = context.name("delegation");
        Tools.says(tool(context, "--describe", "--owner-principal", "User:admin"), id, hmac, "User:bob");
        Tools.says(tool(context, "--renew", "--hmac", hmac, "--renew-time-period", "-1"), "Completed renew");
        write(context, new Security.Login(id, hmac), topic);
        write(context, new Security.Login(id, hmac).by("SCRAM-SHA-256", true), topic);
        Tools.says(tool(context, "--expire", "--hmac", hmac, "--expiry-time-period", "1000"), "Completed expire");
        Thread.sleep(2000);
        Suite.fails(SaslAuthenticationException.class, "a login with an expired token", () -> write(context, new Security.Login(id, hmac), topic));
    }

    private static String tool(Suite.Context context, String... arguments) throws Exception {
        return SecurityTools.run(context, Security.ADMIN, Tools.find("org.apache.kafka.tools.DelegationTokenCommand"), arguments);
    }

    private static void write(Suite.Context context, Security.Login token, String topic) throws Exception {
        Map<String, Object> settings = token.settings(context);
        settings.put("bootstrap.servers", context.bootstrap);
        settings.compute("sasl.jaas.config", (name, entry) -> entry.toString().replace(";", " tokenauth=true;"));
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            Security.write(producer, topic, "delegated");
        }
    }
}
