//! A short run of each fuzz target.

use fastrand::Rng;
use millrace_security::fuzz;

/// Runs a fuzz target on valid inputs with mutated bytes, changed lengths and duplicated parts.
fn run(body: fn(&[u8]), seeds: &[&[u8]], rounds: usize) {
    let mut random = Rng::with_seed(3);
    for seed in seeds {
        body(seed);
        for _ in 0..rounds {
            let mut data = seed.to_vec();
            for _ in 0..random.usize(1..5) {
                let at = random.usize(..=data.len());
                match random.u8(..4) {
                    0 => data.truncate(at),
                    1 => data.insert(at, random.u8(..)),
                    2 => {
                        let part = data[at..].to_vec();
                        data.extend(part);
                    }
                    _ => {
                        if let Some(byte) = data.get_mut(at) {
                            *byte = random.u8(..);
                        }
                    }
                }
            }
            body(&data);
        }
    }
}

#[test]
fn logins() {
    let proof = b"\x00n,,n=user,r=abc\xfec=biws,r=abcCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJ,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    let other = [&[1], &proof[1..]].concat();
    let token = b"\x02n,a=b,\x01auth=Bearer e30.e30.AA\x01\x01\xfe\x01";
    run(fuzz::login, &[proof, &other, token, b"\x03a\0a\0p"], 5_000);
}

#[test]
fn tokens() {
    let header = b"eyJhbGciOiJFZERTQSIsImtpZCI6ImEifQ.e30.AAAA";
    let keys = br#"{"keys":[{"kty":"RSA","n":"AAEB","e":"AQAB","kid":"b"},{"kty":"EC","crv":"P-256","x":"AA","y":"AA"}]}"#;
    run(fuzz::token, &[header, keys], 10_000);
}

#[test]
fn certificates() {
    let name = b"\x30\x1e\x31\x0b\x30\x09\x06\x03\x55\x04\x06\x13\x02DE\x31\x0f\x30\x0d\x06\x03\x55\x04\x03\x0c\x06a, b\0 ";
    run(fuzz::certificate, &[name, &name[2..]], 20_000);
}

#[test]
fn configurations() {
    let seeds: [&[u8]; 4] = [
        b"RULE:^CN=(.*?),OU=x.*$/$1\\/$2/L, DEFAULT",
        b"User:alice;User:CN=b,O=c",
        b"10.0.0.0/8",
        b"::ffff:10.0.0.0/104",
    ];
    run(fuzz::configuration, &seeds, 500);
}
