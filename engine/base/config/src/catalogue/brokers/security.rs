//! Kafka settings for encryption and authentication that Millrace does not implement. Those that
//! would add protection are rejected, and the others have no effect.

use super::super::row::{Family, boolean, class, double, int, list, long, password, short, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Java classes and providers that authenticate clients.",
        without_effect: Some("Java plugins are not supported"),
        rows: &[
            class("principal.builder.class")
                .is("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder")
                .only(&["org.apache.kafka.common.security.auth.DefaultPrincipalBuilder"]),
            class("sasl.oauthbearer.jwt.validator.class")
                .is("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator")
                .only(&["org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator"]),
            class("sasl.server.callback.handler.class").only(&[
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
                "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
                "org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler",
                "org.apache.kafka.common.security.scram.internals.ScramServerCallbackHandler",
            ]),
            string("security.providers").only(&[]),
            class("ssl.engine.factory.class")
                .only(&["org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"]),
            string("ssl.keymanager.algorithm").is("SunX509").only(&["NewSunX509", "PKIX"]),
            string("ssl.provider").only(&["SunJSSE"]),
            string("ssl.trustmanager.algorithm").is("PKIX").only(&["SunPKIX", "SunX509", "X509"]),
        ],
    },
    Family {
        help: "The delay after a failed login.",
        without_effect: Some("a failed login is always answered after 100 ms"),
        rows: &[int("connection.failed.authentication.delay.ms").is("100").from(0)],
    },
    Family {
        help: "The size of a request before the login.",
        without_effect: Some("such a request is always limited to 65536 bytes"),
        rows: &[int("sasl.server.max.receive.size").is("524288").from(65_536).only(&[])],
    },
    Family {
        help: "Details of Java's TLS implementation.",
        without_effect: Some(
            "ssl.enabled.protocols selects the TLS versions, brokers verify each other by their identity in the cluster, and random numbers come from the kernel",
        ),
        rows: &[
            boolean("ssl.allow.dn.changes").is("false"),
            boolean("ssl.allow.san.changes").is("false"),
            string("ssl.endpoint.identification.algorithm").is("https"),
            string("ssl.protocol").is("TLSv1.3"),
            string("ssl.secure.random.implementation"),
        ],
    },
    Family {
        help: "Kerberos, and the logins of the broker itself.",
        without_effect: Some(
            "brokers communicate over QUIC without SASL, Kerberos is not offered, and token scopes grant nothing",
        ),
        rows: &[
            class("sasl.client.callback.handler.class"),
            string("sasl.kerberos.kinit.cmd")
                .is("/usr/bin/kinit"),
            long("sasl.kerberos.min.time.before.relogin")
                .is("60000"),
            list("sasl.kerberos.principal.to.local.rules")
                .is("DEFAULT"),
            string("sasl.kerberos.service.name"),
            double("sasl.kerberos.ticket.renew.jitter")
                .is("0.05"),
            double("sasl.kerberos.ticket.renew.window.factor")
                .is("0.8"),
            class("sasl.login.callback.handler.class"),
            class("sasl.login.class"),
            int("sasl.login.connect.timeout.ms"),
            int("sasl.login.read.timeout.ms"),
            short("sasl.login.refresh.buffer.seconds")
                .is("300"),
            short("sasl.login.refresh.min.period.seconds")
                .is("60"),
            double("sasl.login.refresh.window.factor")
                .is("0.8"),
            double("sasl.login.refresh.window.jitter")
                .is("0.05"),
            long("sasl.login.retry.backoff.max.ms").is("10000"),
            long("sasl.login.retry.backoff.ms").is("100"),
            string("sasl.mechanism.controller.protocol").is("GSSAPI"),
            string("sasl.mechanism.inter.broker.protocol")
                .is("GSSAPI"),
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
            string("sasl.oauthbearer.scope"),
            string("sasl.oauthbearer.scope.claim.name").is("scope"),
            string("sasl.oauthbearer.token.endpoint.url"),
        ],
    },
    Family {
        help: "Interval at which expired delegation tokens are removed.",
        without_effect: Some("an expired token is refused immediately"),
        rows: &[
            long("delegation.token.expiry.check.interval.ms")
                .is("3600000")
                .from(1),
        ],
    },
];
