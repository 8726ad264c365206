//! Sample messages for users, ACLs and authentication.

use millrace_wire::{
    AccessAsk, AccessRule, AccessTold, DecidedBy, Explained, LoginAnswer, LoginMessage, Request,
    Response, RuleFilter, StoredPassword, UserEntry,
};

fn rule() -> AccessRule {
    AccessRule {
        resource: 2,
        name: "orders".into(),
        pattern: 4,
        principal: "User:alice".into(),
        host: "10.0.0.0/8".into(),
        operation: 3,
        permission: 2,
    }
}

fn filter() -> RuleFilter {
    RuleFilter {
        resource: 2,
        name: Some("orders".into()),
        pattern: 2,
        principal: Some("User:alice".into()),
        host: None,
        operation: 3,
        permission: 1,
    }
}

fn passwords() -> Vec<StoredPassword> {
    vec![StoredPassword {
        mechanism: 2,
        iterations: 8_192,
        salt: vec![0xa1; 3],
        stored_key: vec![0xa2; 5],
        server_key: vec![0xa3; 7],
    }]
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let name = || "alice".to_owned();
    let requests = [
        ("access.list_users", AccessAsk::ListUsers),
        (
            "access.create_user",
            AccessAsk::CreateUser {
                name: name(),
                passwords: passwords(),
                is_admin: true,
            },
        ),
        (
            "access.change_password",
            AccessAsk::ChangePassword {
                name: name(),
                passwords: passwords(),
            },
        ),
        ("access.delete_user", AccessAsk::DeleteUser { name: name() }),
        ("access.find_rules", AccessAsk::FindRules(filter())),
        (
            "access.exchange_rules",
            AccessAsk::ExchangeRules {
                remove: vec![filter()],
                add: vec![rule()],
            },
        ),
        (
            "access.explain",
            AccessAsk::Explain {
                principal: "User:alice".into(),
                address: Some("10.0.0.1".into()),
                operation: 3,
                resource: 2,
                name: "orders".into(),
            },
        ),
    ];
    let requests = requests.map(|(name, request)| (name, Request::Access(Box::new(request))));
    let login = LoginMessage(b"p=tls-exporter,,n=alice,r=abc".to_vec());
    let login = ("login", Request::Login(Box::new(login)));
    requests.into_iter().chain([login]).collect()
}

pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let user = UserEntry {
        name: "alice".into(),
        mechanisms: vec![1, 2],
        is_super_user: true,
    };
    let explanation = Explained {
        is_allowed: false,
        rules_hold: true,
        decided_by: DecidedBy::Rule(rule()),
        in_the_way: vec![rule()],
        missing: vec![rule()],
    };
    let responses = [
        ("access.done", AccessTold::Done),
        ("access.users", AccessTold::Users(vec![user])),
        ("access.rules", AccessTold::Rules(vec![rule()])),
        ("access.removed", AccessTold::Removed(vec![vec![rule()]])),
        ("access.explained", AccessTold::Explained(explanation)),
    ];
    let responses =
        responses.map(|(name, responses)| (name, Response::Access(Box::new(responses))));
    let login = LoginAnswer {
        mechanism: 2,
        message: b"r=abcdef,s=AAAA,i=8192".to_vec(),
    };
    let login = ("login", Response::Login(Box::new(login)));
    responses.into_iter().chain([login]).collect()
}
