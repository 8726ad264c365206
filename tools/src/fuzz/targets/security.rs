//! Fuzz targets for unauthenticated login data and for security configuration.

use millrace_security::certificate::Certificate;
use millrace_security::fuzz;

use super::super::Target;

/// Returns the targets of `millrace-security`.
pub(super) fn targets() -> Vec<Target> {
    let owned = |seeds: &[&[u8]]| seeds.iter().map(|seed| seed.to_vec()).collect();
    vec![
        // The first byte selects the mechanism, and 0xfe separates messages.
        Target::new(
            "security::login",
            fuzz::login,
            owned(&[
                b"\x00n,,n=user,r=abc\xfec=biws,r=abcCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJ,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
                b"\x02n,a=b,\x01auth=Bearer e30.e30.AA\x01\x01\xfe\x01",
                b"\x03alice\0alice\0secret",
            ]),
        ),
        Target::new(
            "security::token",
            fuzz::token,
            owned(&[
                b"eyJhbGciOiJFZERTQSIsImtpZCI6ImEifQ.eyJzdWIiOiJhbGljZSIsImV4cCI6OTk5OTk5OTk5OX0.AAAA",
                br#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"a","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#,
            ]),
        ),
        Target::new(
            "security::certificate",
            fuzz::certificate,
            owned(&[b"\x30\x0d\x31\x0b\x30\x09\x06\x03\x55\x04\x03\x0c\x02me"]),
        ),
        Target::new(
            "security::end_entity",
            end_entity,
            vec![include_bytes!("seeds/client.der").to_vec()],
        ),
        Target::new(
            "security::configuration",
            fuzz::configuration,
            owned(&[
                b"User:alice;User:CN=b,OU=c",
                b"10.0.0.0/8",
                b"RULE:^CN=(.*?),.*$/$1/L, DEFAULT",
            ]),
        ),
    ]
}

/// Re-encodes a client's certificate, which must keep its identity and must not yield a CA.
fn end_entity(input: &[u8]) {
    let Ok(original) = Certificate::parse(input) else {
        return;
    };
    let _ = original.allows_client_authentication();
    for dns_name in [None, Some("client")] {
        let der = original.end_entity(dns_name).der;
        if let Ok(reencoded) = Certificate::parse(&der) {
            assert!(!reencoded.is_ca());
            assert_eq!(reencoded.subject(), original.subject());
            assert_eq!(reencoded.public_key(), original.public_key());
        }
    }
}
