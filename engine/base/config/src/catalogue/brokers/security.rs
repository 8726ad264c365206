//! Kafka settings for encryption and authentication that Millrace does not implement. Those that
//! would add protection are rejected, and the others have no effect.

use super::super::row::{Family, boolean, class, double, int, list, long, password, short, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Java classes and providers that authenticate clients.",
        no_effect_reason: Some("Java plugins are not supported"),
        rows: &[
            class("principal.builder.class")
                .with_default("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder")
                .tolerate_only(&["org.apache.kafka.common.security.auth.DefaultPrincipalBuilder"]),
            class("sasl.oauthbearer.jwt.validator.class")
                .with_default("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator")
                .tolerate_only(&["org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator"]),
            class("sasl.server.callback.handler.class").tolerate_only(&[
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
                "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
                "org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler",
                "org.apache.kafka.common.security.scram.internals.ScramServerCallbackHandler",
            ]),
            string("security.providers").tolerate_only(&[]),
            class("ssl.engine.factory.class")
                .tolerate_only(&["org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"]),
            string("ssl.keymanager.algorithm").with_default("SunX509").tolerate_only(&["NewSunX509", "PKIX"]),
            string("ssl.provider").tolerate_only(&["SunJSSE"]),
            string("ssl.trustmanager.algorithm").with_default("PKIX").tolerate_only(&["SunPKIX", "SunX509", "X509"]),
        ],
    },
    Family {
        help: "The delay after a failed login.",
        no_effect_reason: Some("a failed login is always answered after 100 ms"),
        rows: &[int("connection.failed.authentication.delay.ms").with_default("100").at_least(0)],
    },
    Family {
        help: "The size of a request before the login.",
        no_effect_reason: Some("such a request is always limited to 65536 bytes"),
        rows: &[int("sasl.server.max.receive.size").with_default("524288").at_least(65_536).tolerate_only(&[])],
    },
    Family {
        help: "Details of Java's TLS implementation.",
        no_effect_reason: Some(
            "ssl.enabled.protocols selects the TLS versions, brokers verify each other by their identity in the cluster, and random numbers come from the kernel",
        ),
        rows: &[
            boolean("ssl.allow.dn.changes").with_default("false"),
            boolean("ssl.allow.san.changes").with_default("false"),
            string("ssl.endpoint.identification.algorithm").with_default("https"),
            string("ssl.protocol").with_default("TLSv1.3"),
            string("ssl.secure.random.implementation"),
        ],
    },
    Family {
        help: "Kerberos, and the logins of the broker itself.",
        no_effect_reason: Some(
            "brokers communicate over QUIC without SASL, Kerberos is not offered, and token scopes grant nothing",
        ),
        rows: &[
            class("sasl.client.callback.handler.class"),
            string("sasl.kerberos.kinit.cmd")
                .with_default("/usr/bin/kinit"),
            long("sasl.kerberos.min.time.before.relogin")
                .with_default("60000"),
            list("sasl.kerberos.principal.to.local.rules")
                .with_default("DEFAULT"),
            string("sasl.kerberos.service.name"),
            double("sasl.kerberos.ticket.renew.jitter")
                .with_default("0.05"),
            double("sasl.kerberos.ticket.renew.window.factor")
                .with_default("0.8"),
            class("sasl.login.callback.handler.class"),
            class("sasl.login.class"),
            int("sasl.login.connect.timeout.ms"),
            int("sasl.login.read.timeout.ms"),
            short("sasl.login.refresh.buffer.seconds")
                .with_default("300"),
            short("sasl.login.refresh.min.period.seconds")
                .with_default("60"),
            double("sasl.login.refresh.window.factor")
                .with_default("0.8"),
            double("sasl.login.refresh.window.jitter")
                .with_default("0.05"),
            long("sasl.login.retry.backoff.max.ms").with_default("10000"),
            long("sasl.login.retry.backoff.ms").with_default("100"),
            string("sasl.mechanism.controller.protocol").with_default("GSSAPI"),
            string("sasl.mechanism.inter.broker.protocol")
                .with_default("GSSAPI"),
            string("sasl.oauthbearer.assertion.algorithm")
                .with_default("RS256")
                .one_of_ignoring_case(&["ES256", "RS256"]),
            string("sasl.oauthbearer.assertion.claim.aud"),
            int("sasl.oauthbearer.assertion.claim.exp.seconds")
                .with_default("300")
                .within(0, 86_400),
            string("sasl.oauthbearer.assertion.claim.iss"),
            boolean("sasl.oauthbearer.assertion.claim.jti.include").with_default("false"),
            int("sasl.oauthbearer.assertion.claim.nbf.seconds")
                .with_default("60")
                .within(0, 3_600),
            string("sasl.oauthbearer.assertion.claim.sub"),
            string("sasl.oauthbearer.assertion.file"),
            string("sasl.oauthbearer.assertion.private.key.file"),
            password("sasl.oauthbearer.assertion.private.key.passphrase"),
            string("sasl.oauthbearer.assertion.template.file"),
            string("sasl.oauthbearer.client.credentials.client.id"),
            password("sasl.oauthbearer.client.credentials.client.secret"),
            class("sasl.oauthbearer.jwt.retriever.class")
                .with_default("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"),
            string("sasl.oauthbearer.scope"),
            string("sasl.oauthbearer.scope.claim.name").with_default("scope"),
            string("sasl.oauthbearer.token.endpoint.url"),
        ],
    },
    Family {
        help: "Interval at which expired delegation tokens are removed.",
        no_effect_reason: Some("an expired token is refused immediately"),
        rows: &[
            long("delegation.token.expiry.check.interval.ms")
                .with_default("3600000")
                .at_least(1),
        ],
    },
];
