//! Tests who must log in and whether ACLs apply, by a table and over all combinations.

#![allow(clippy::panic, reason = "a test fails by panicking")]

use millrace_security::enforcement::{AccessSetup, LastUserReason, Listeners, Mode, NewUserPolicy};

const FLAGS: [&str; 8] = [
    "authorizer",
    "issuer",
    "jaas",
    "ca",
    "bootstrap",
    "super",
    "users",
    "acls",
];

/// Builds a setup from words. The defaults are `security=auto` and the default port.
fn setup(words: &str) -> AccessSetup {
    words.split_whitespace().fold(AccessSetup::default(), with)
}

fn with(mut setup: AccessSetup, flag: &str) -> AccessSetup {
    match flag {
        "auto" => setup.mode = Mode::Auto,
        "open" => setup.mode = Mode::Open,
        "optional" => setup.mode = Mode::Optional,
        "required" => setup.mode = Mode::Required,
        "adaptive" => setup.listeners = Listeners::Adaptive,
        "certificates" => setup.listeners = Listeners::AdaptiveWithCertificates,
        "anonymous" => setup.listeners = Listeners::Anonymous,
        "mixed" => setup.listeners = Listeners::Mixed,
        "authenticated" => setup.listeners = Listeners::Authenticated,
        "authorizer" => setup.has_authorizer = true,
        "issuer" => setup.has_issuer = true,
        "jaas" => setup.has_jaas_users = true,
        "ca" => setup.has_client_ca = true,
        "bootstrap" => setup.has_bootstrap_user = true,
        "super" => setup.has_super_users = true,
        "users" => setup.has_users = true,
        "acls" => setup.has_acls = true,
        other => panic!("unknown word {other}"),
    }
    setup
}

fn all_setups() -> Vec<AccessSetup> {
    let mut setups = Vec::new();
    for mode in ["auto", "open", "optional", "required"] {
        for listeners in "adaptive certificates anonymous mixed authenticated".split(' ') {
            setups.push(setup(&format!("{mode} {listeners}")));
        }
    }
    for flag in FLAGS {
        let extended: Vec<_> = setups.iter().map(|base| with(*base, flag)).collect();
        setups.extend(extended);
    }
    setups
}

/// Names the restrictions of a setup. `strict` means that local callers are not exempt.
fn restrictions(setup: AccessSetup) -> Vec<&'static str> {
    let enforcement = setup.enforcement();
    let flags = [
        (enforcement.requires_logins, "logins"),
        (enforcement.enforces_acls, "acls"),
        (!enforcement.trusts_local_callers, "strict"),
    ];
    let present = flags.into_iter().filter(|(is_present, _)| *is_present);
    present.map(|(_, name)| name).collect()
}

#[test]
fn settings_and_stored_data_decide_the_restrictions() {
    for (words, expected) in [
        ("", ""),
        ("acls super ca", ""),
        ("users", "logins acls"),
        ("bootstrap", "logins acls"),
        ("issuer", "logins"),
        ("jaas", "logins"),
        ("issuer super", "logins acls"),
        ("jaas acls", "logins acls"),
        ("certificates ca", "logins strict"),
        ("certificates ca super", "logins acls strict"),
        ("authorizer", "acls strict"),
        ("authorizer users", "logins acls strict"),
        ("authorizer ca", "logins acls strict"),
        ("authorizer issuer", "logins acls strict"),
        ("anonymous", ""),
        ("anonymous users", "logins"),
        ("anonymous acls", "acls"),
        ("anonymous authorizer", "acls strict"),
        ("mixed jaas", "logins"),
        ("anonymous super", ""),
        ("anonymous users super", "logins acls"),
        ("mixed jaas super", "logins"),
        ("mixed users super", "logins acls"),
        ("mixed users acls", "logins acls"),
        ("mixed authorizer", "logins acls strict"),
        ("authenticated", "logins strict"),
        ("authenticated bootstrap users", "logins strict"),
        ("authenticated authorizer", "logins acls strict"),
        ("open users acls issuer authorizer", ""),
        ("optional users", "acls strict"),
        ("optional mixed", "logins acls strict"),
        ("optional certificates ca", "logins acls strict"),
        ("required", "logins acls strict"),
        ("required authenticated jaas", "logins acls strict"),
    ] {
        assert_eq!(restrictions(setup(words)).join(" "), expected, "{words}");
    }
}

#[test]
fn no_addition_removes_a_restriction() {
    for before in all_setups() {
        for flag in FLAGS {
            let after = restrictions(with(before, flag));
            let is_preserved = restrictions(before).iter().all(|it| after.contains(it));
            assert!(is_preserved, "{flag} opens {before:?}");
        }
    }
}

#[test]
fn other_ports_do_not_bypass_listener_security() {
    for setup in all_setups() {
        let enforcement = setup.enforcement();
        if matches!(setup.listeners, Listeners::Mixed | Listeners::Authenticated) {
            assert!(enforcement.requires_logins, "{setup:?}");
        }
        if setup.listeners == Listeners::Authenticated {
            assert!(!enforcement.trusts_local_callers, "{setup:?}");
        }
    }
}

#[test]
fn a_permitted_deletion_removes_no_restriction() {
    for setup in all_setups() {
        let (mut without_users, mut without_acls) = (setup, setup);
        without_users.has_users = false;
        without_acls.has_acls = false;
        if setup.last_user().is_none() {
            assert_eq!(restrictions(without_users), restrictions(setup));
        }
        if !setup.needs_an_acl() {
            assert_eq!(restrictions(without_acls), restrictions(setup));
        }
    }
}

#[test]
fn removing_the_only_login_opens_the_default_port() {
    for (before, after, opens) in [
        ("jaas", "", true),
        ("issuer super acls", "super acls", true),
        ("certificates ca", "ca", true),
        ("jaas", "issuer", false),
        ("jaas users", "users", false),
        ("jaas", "open", false),
        ("authenticated jaas", "authenticated", false),
        ("", "", false),
    ] {
        assert_eq!(setup(before).is_opened_by(setup(after)), opens, "{before}");
    }
}

#[test]
fn the_last_user_stays_unless_another_login_remains() {
    for (words, expected) in [
        ("users", Some(LastUserReason::KeepsClusterClosed)),
        ("users ca super", Some(LastUserReason::KeepsClusterClosed)),
        ("users authorizer", Some(LastUserReason::KeepsClusterClosed)),
        ("users issuer", Some(LastUserReason::KeepsClusterClosed)),
        ("users anonymous", Some(LastUserReason::KeepsClusterClosed)),
        (
            "users mixed super",
            Some(LastUserReason::KeepsClusterClosed),
        ),
        ("users required", Some(LastUserReason::IsOnlyLogin)),
        ("users bootstrap", Some(LastUserReason::IsOnlyLogin)),
        ("users authenticated", Some(LastUserReason::IsOnlyLogin)),
        ("users required ca super", None),
        ("users issuer super", None),
        ("users authenticated jaas", None),
        ("users mixed", None),
        ("users open", None),
        ("users optional", None),
    ] {
        assert_eq!(setup(words).last_user(), expected, "{words}");
    }
}

#[test]
fn the_first_user_is_special_only_without_another_administrator() {
    for (words, expected) in [
        ("", NewUserPolicy::GetsAllPermissions),
        ("required", NewUserPolicy::GetsAllPermissions),
        ("issuer", NewUserPolicy::GetsAllPermissions),
        ("super", NewUserPolicy::MustBeSuperUser),
        ("required super ca", NewUserPolicy::Ordinary),
        ("super issuer", NewUserPolicy::Ordinary),
        ("super jaas", NewUserPolicy::Ordinary),
        ("users", NewUserPolicy::Ordinary),
        ("open", NewUserPolicy::Ordinary),
        ("optional", NewUserPolicy::Ordinary),
        ("mixed", NewUserPolicy::Ordinary),
        ("mixed authorizer super", NewUserPolicy::Ordinary),
    ] {
        assert_eq!(setup(words).new_user(), expected, "{words}");
    }
}

#[test]
fn named_listeners_accept_only_acls_that_they_enforce() {
    for words in [
        "",
        "issuer",
        "mixed authorizer",
        "mixed acls",
        "mixed users super",
        "anonymous open",
    ] {
        assert!(setup(words).accepts_acls(), "{words}");
    }
    for words in ["anonymous", "mixed users", "authenticated jaas"] {
        assert!(!setup(words).accepts_acls(), "{words}");
    }
}
