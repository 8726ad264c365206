//! Kafka settings for encryption and authentication that have no effect in Millrace.

use super::super::row::{Family, boolean, class, double, int, list, long, password, short, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "TLS for client connections, and its certificates.",
        without_effect: Some(
            "all listeners use the certificate in tls.certificate.file and tls.key.file, and client certificates are verified against tls.client.ca.file",
        ),
        rows: &[
            string("security.providers"),
            boolean("ssl.allow.dn.changes").is("false"),
            boolean("ssl.allow.san.changes").is("false"),
            list("ssl.cipher.suites").is("").per_broker(),
            string("ssl.client.auth")
                .is("none")
                .of(&["required", "requested", "none"])
                .per_broker(),
            list("ssl.enabled.protocols")
                .is("TLSv1.2,TLSv1.3")
                .per_broker(),
            string("ssl.endpoint.identification.algorithm")
                .is("https")
                .per_broker(),
            class("ssl.engine.factory.class").per_broker(),
            password("ssl.key.password").per_broker(),
            string("ssl.keymanager.algorithm")
                .is("SunX509")
                .per_broker(),
            password("ssl.keystore.certificate.chain").per_broker(),
            password("ssl.keystore.key").per_broker(),
            string("ssl.keystore.location").per_broker(),
            password("ssl.keystore.password").per_broker(),
            string("ssl.keystore.type").is("JKS").per_broker(),
            string("ssl.protocol").is("TLSv1.3").per_broker(),
            string("ssl.provider").per_broker(),
            string("ssl.secure.random.implementation").per_broker(),
            string("ssl.trustmanager.algorithm").is("PKIX").per_broker(),
            password("ssl.truststore.certificates").per_broker(),
            string("ssl.truststore.location").per_broker(),
            password("ssl.truststore.password").per_broker(),
            string("ssl.truststore.type").is("JKS").per_broker(),
        ],
    },
    Family {
        help: "Authentication of clients and brokers.",
        without_effect: Some(
            "users authenticate with SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN, using passwords set with kafka-configs.sh, or with OAUTHBEARER",
        ),
        rows: &[
            int("connection.failed.authentication.delay.ms")
                .is("100")
                .from(0),
            class("principal.builder.class")
                .is("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder")
                .per_broker(),
            class("sasl.client.callback.handler.class"),
            list("sasl.enabled.mechanisms").is("GSSAPI").per_broker(),
            password("sasl.jaas.config").per_broker(),
            string("sasl.kerberos.kinit.cmd")
                .is("/usr/bin/kinit")
                .per_broker(),
            long("sasl.kerberos.min.time.before.relogin")
                .is("60000")
                .per_broker(),
            list("sasl.kerberos.principal.to.local.rules")
                .is("DEFAULT")
                .per_broker(),
            string("sasl.kerberos.service.name").per_broker(),
            double("sasl.kerberos.ticket.renew.jitter")
                .is("0.05")
                .per_broker(),
            double("sasl.kerberos.ticket.renew.window.factor")
                .is("0.8")
                .per_broker(),
            class("sasl.login.callback.handler.class"),
            class("sasl.login.class"),
            int("sasl.login.connect.timeout.ms"),
            int("sasl.login.read.timeout.ms"),
            short("sasl.login.refresh.buffer.seconds")
                .is("300")
                .per_broker(),
            short("sasl.login.refresh.min.period.seconds")
                .is("60")
                .per_broker(),
            double("sasl.login.refresh.window.factor")
                .is("0.8")
                .per_broker(),
            double("sasl.login.refresh.window.jitter")
                .is("0.05")
                .per_broker(),
            long("sasl.login.retry.backoff.max.ms").is("10000"),
            long("sasl.login.retry.backoff.ms").is("100"),
            string("sasl.mechanism.controller.protocol").is("GSSAPI"),
            string("sasl.mechanism.inter.broker.protocol")
                .is("GSSAPI")
                .per_broker(),
            string("sasl.oauthbearer.assertion.algorithm")
                .is("RS256")
                .of_in_any_case(&["ES256", "RS256"]),
            string("sasl.oauthbearer.assertion.claim.aud"),
            int("sasl.oauthbearer.assertion.claim.exp.seconds")
                .is("300")
                .within(0, 86_400),
            string("sasl.oauthbearer.assertion.claim.iss"),
            boolean("sasl.oauthbearer.assertion.claim.jti.include").is("false"),
            int("sasl.oauthbearer.assertion.claim.nbf.seconds")
                .is("60")
                .within(0, 3_600),
            string("sasl.oauthbearer.assertion.claim.sub"),
            string("sasl.oauthbearer.assertion.file"),
            string("sasl.oauthbearer.assertion.private.key.file"),
            password("sasl.oauthbearer.assertion.private.key.passphrase"),
            string("sasl.oauthbearer.assertion.template.file"),
            string("sasl.oauthbearer.client.credentials.client.id"),
            password("sasl.oauthbearer.client.credentials.client.secret"),
            class("sasl.oauthbearer.jwt.retriever.class")
                .is("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"),
            class("sasl.oauthbearer.jwt.validator.class")
                .is("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator"),
            string("sasl.oauthbearer.scope"),
            string("sasl.oauthbearer.scope.claim.name").is("scope"),
            string("sasl.oauthbearer.token.endpoint.url"),
            class("sasl.server.callback.handler.class"),
            int("sasl.server.max.receive.size").is("524288"),
            string("security.inter.broker.protocol")
                .is("PLAINTEXT")
                .of(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]),
        ],
    },
    Family {
        help: "Delegation tokens, which let a client act on behalf of a user.",
        without_effect: Some("delegation tokens are not supported"),
        rows: &[
            long("delegation.token.expiry.check.interval.ms")
                .is("3600000")
                .from(1),
            long("delegation.token.expiry.time.ms")
                .is("86400000")
                .from(1),
            long("delegation.token.max.lifetime.ms")
                .is("604800000")
                .from(1),
            password("delegation.token.secret.key"),
        ],
    },
];
