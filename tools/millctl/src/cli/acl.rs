//! `millctl acl`: manages access rules.
//!
//! A rule is written like a sentence: `alice read topic:orders`. A trailing `*` makes a name a
//! prefix.

use std::fmt;

use clap::{Args, Subcommand};
use millrace_client::{AccessAsk, AccessRule, Client, DecidedBy, Explained, RuleFilter};
use millrace_replication::cluster::{Acl, Operation, PatternType, Permission, ResourceType};
use serde::Serialize;

use super::connect::failure;
use super::exit::Failure;
use super::output::{Output, table};

/// The wildcard for names, hosts and users.
const WILDCARD: &str = "*";

/// The principal prefix for users.
const USER_PREFIX: &str = "User:";

/// The filter pattern type that matches all rules applying to a name.
const MATCH: i8 = 2;

#[derive(Debug, Subcommand)]
pub(super) enum AclCommand {
    /// Add allow or deny rules for a user. They take effect with the next request.
    Add(Rules),
    /// List the rules.
    #[command(alias = "ls")]
    List {
        /// Show only this user's rules.
        #[arg(long)]
        user: Option<String>,
        /// Show only the rules that apply to this resource, such as topic:orders.
        #[arg(long, value_parser = parse_resource)]
        resource: Option<Resource>,
    },
    /// Remove rules. Specify them as they were added.
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        rules: RemovedRules,
    },
    /// Explain why a user is allowed or denied an operation, and show the command to change that.
    Explain {
        /// The user.
        user: String,
        /// The operation, such as read or write.
        #[arg(value_parser = parse_operation)]
        operation: Operation,
        /// The resource, such as topic:orders, group:readers, transactional-id:billing or cluster.
        #[arg(value_parser = parse_resource)]
        resource: Resource,
        /// The client address to check. Defaults to your own.
        #[arg(long, value_name = "ADDRESS")]
        host: Option<String>,
    },
}

/// Rules for a user, one for each combination of operation and resource.
#[derive(Debug, Args)]
pub(super) struct Rules {
    /// The user, or * for all users.
    user: String,
    /// Comma-separated operations: read, write, create, delete, alter, describe, describe-configs,
    /// alter-configs, cluster-action, idempotent-write, or all.
    #[arg(value_parser = parse_operations)]
    operations: Operations,
    /// The resources: topic:orders, topic:pay* for a prefix, topic:* for all topics, group:readers,
    /// transactional-id:billing, or cluster.
    #[arg(required = true, value_parser = parse_resource)]
    resources: Vec<Resource>,
    /// Deny the operations. Deny rules override allow rules.
    #[arg(long)]
    deny: bool,
    /// Apply the rules only to this client address or range, such as 10.0.0.0/8.
    #[arg(long, default_value = WILDCARD)]
    host: String,
}

/// The rules to remove.
#[derive(Debug, Args)]
pub(super) struct RemovedRules {
    /// The user.
    user: String,
    /// Comma-separated operations.
    #[arg(required_unless_present = "all", value_parser = parse_operations)]
    operations: Option<Operations>,
    /// The resources.
    #[arg(required_unless_present = "all", value_parser = parse_resource)]
    resources: Vec<Resource>,
    /// Remove deny rules instead of allow rules.
    #[arg(long, conflicts_with = "all")]
    deny: bool,
    /// Remove only the rules for this address or range. Defaults to *, or with --all to every host.
    #[arg(long)]
    host: Option<String>,
    /// Remove all rules for the user.
    #[arg(long, conflicts_with = "operations")]
    all: bool,
}

/// A comma-separated list of operations in one argument.
#[derive(Clone, Debug, Default)]
pub(super) struct Operations(Vec<Operation>);

/// A resource name or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Resource {
    kind: ResourceType,
    name: String,
    pattern: PatternType,
}

/// A rule as JSON.
#[derive(Serialize)]
struct Row {
    principal: String,
    permission: &'static str,
    operation: String,
    resource_type: &'static str,
    resource_name: String,
    pattern_type: &'static str,
    host: String,
}

pub(super) async fn run(
    client: &Client,
    command: AclCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        AclCommand::Add(rules) => {
            let rules = rules.access_rules();
            let added = client.exchange_access_rules(Vec::new(), rules.clone());
            added.await.map_err(|error| failure(&error))?;
            show("added", &rules, output)
        }
        AclCommand::List { user, resource } => {
            let filter = RuleFilter {
                principal: user.as_deref().map(principal),
                ..resource.map_or_else(RuleFilter::default, |it| it.into_filter())
            };
            let response = client.access_rules(filter).await;
            let response = response.map_err(|error| failure(&error))?;
            output.result(&rows(&response), |rows| format_table(rows, &response))
        }
        AclCommand::Remove { rules } => {
            let removed = client.exchange_access_rules(rules.filters(), Vec::new());
            let removed = removed.await.map_err(|error| failure(&error))?.concat();
            match removed.is_empty() {
                false => show("removed", &removed, output),
                true => Err(Failure::not_found(
                    "no matching ACL exists; run `millctl acl list` to see the ACLs",
                )),
            }
        }
        AclCommand::Explain {
            user,
            operation,
            resource,
            host,
        } => explain(client, &user, operation, resource, host, output).await,
    }
}

async fn explain(
    client: &Client,
    user: &str,
    operation: Operation,
    resource: Resource,
    address: Option<String>,
    output: &Output,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Explanation {
        allowed: bool,
        rules_hold: bool,
        reason: String,
        commands: Vec<String>,
    }

    let action = format!("{} {}", kebab_case(operation), resource);
    let request = AccessAsk::Explain {
        principal: principal(user),
        address,
        operation: operation.number(),
        resource: resource.kind.number(),
        name: resource.name,
    };
    let decision = client.explain_access(request).await;
    let decision = decision.map_err(|error| failure(&error))?;
    let explanation = Explanation {
        allowed: decision.is_allowed,
        rules_hold: decision.rules_hold,
        reason: reason(&decision),
        commands: commands(&decision),
    };
    output.result(&explanation, |explanation| {
        let verb = if explanation.allowed { "may" } else { "may not" };
        let mut text = format!("{user} {verb} {action}: {}\n", explanation.reason);
        for command in &explanation.commands {
            text += &format!("to change this, run: {command}\n");
        }
        if decision.decided_by == DecidedBy::NoRuleAllows {
            text += "allow.everyone.if.no.acl.found does not apply, because the resource or `*` has ACLs\n";
        }
        if !explanation.rules_hold {
            text += "ACLs are not enforced on this broker; see docs/security.md\n";
        }
        text
    })
}

fn reason(decision: &Explained) -> String {
    match &decision.decided_by {
        DecidedBy::SuperUsers => "the user is listed in super.users".to_owned(),
        DecidedBy::Rule(rule) => format!("the ACL `{}` applies", RuleArguments(rule)),
        DecidedBy::NoRuleAllows => "no ACL allows it".to_owned(),
        DecidedBy::NoRules if decision.is_allowed => {
            "the resource has no ACLs, and allow.everyone.if.no.acl.found = true".to_owned()
        }
        DecidedBy::NoRules => "the resource has no ACLs".to_owned(),
    }
}

/// Returns the commands that would reverse the decision.
fn commands(decision: &Explained) -> Vec<String> {
    let removal = |rule: &AccessRule| format!("millctl acl remove {}", RuleArguments(rule));
    let addition = |rule: &AccessRule| format!("millctl acl add {}", RuleArguments(rule));
    if let (true, DecidedBy::Rule(rule)) = (decision.is_allowed, &decision.decided_by) {
        return vec![removal(rule)];
    }
    let removed = decision.in_the_way.iter().map(removal);
    removed
        .chain(decision.missing.iter().map(addition))
        .collect()
}

fn show(action: &'static str, rules: &[AccessRule], output: &Output) -> Result<(), Failure> {
    output.result(&rows(rules), |_| {
        let line = |rule: &AccessRule| format!("{action}: {}\n", RuleArguments(rule));
        rules.iter().map(line).collect()
    })
}

fn rows(rules: &[AccessRule]) -> Vec<Row> {
    let row = |rule: &AccessRule| Row {
        principal: rule.principal.clone(),
        permission: if allows(rule) { "allow" } else { "deny" },
        operation: Operation::from_code(rule.operation).map_or_else(unknown, kebab_case),
        resource_type: ResourceType::from_code(rule.resource).map_or("unknown", |it| it.name()),
        resource_name: rule.name.clone(),
        pattern_type: PatternType::from_code(rule.pattern).map_or("unknown", |it| it.name()),
        host: rule.host.clone(),
    };
    rules.iter().map(row).collect()
}

fn unknown() -> String {
    "unknown".to_owned()
}

fn format_table(rows: &[Row], rules: &[AccessRule]) -> String {
    let heading = ["USER", "MAY", "OPERATION", "RESOURCE", "FROM"].map(String::from);
    let cells = rows.iter().zip(rules).map(|(row, rule)| {
        let verb = if allows(rule) { "may" } else { "may not" };
        vec![
            user_of(&rule.principal).to_owned(),
            verb.to_owned(),
            row.operation.clone(),
            Resource::from_rule(rule).map_or_else(unknown, |it| it.to_string()),
            rule.host.clone(),
        ]
    });
    table(
        &std::iter::once(heading.into())
            .chain(cells)
            .collect::<Vec<_>>(),
    )
}

fn allows(rule: &AccessRule) -> bool {
    rule.permission == Permission::Allow.number()
}

impl Rules {
    fn access_rules(&self) -> Vec<AccessRule> {
        let permission = match self.deny {
            true => Permission::Deny,
            false => Permission::Allow,
        };
        let rules_for = |resource: &Resource| {
            let rule = |operation: &Operation| AccessRule {
                resource: resource.kind.number(),
                name: resource.name.clone(),
                pattern: resource.pattern.number(),
                principal: principal(&self.user),
                host: self.host.clone(),
                operation: operation.number(),
                permission: permission.number(),
            };
            self.operations.0.iter().map(rule).collect::<Vec<_>>()
        };
        self.resources.iter().flat_map(rules_for).collect()
    }
}

impl RemovedRules {
    fn filters(self) -> Vec<RuleFilter> {
        if self.all {
            return vec![RuleFilter {
                principal: Some(principal(&self.user)),
                host: self.host,
                ..RuleFilter::default()
            }];
        }
        let rules = Rules {
            user: self.user,
            operations: self.operations.unwrap_or_default(),
            resources: self.resources,
            deny: self.deny,
            host: self.host.unwrap_or_else(|| WILDCARD.to_owned()),
        };
        let exact_filter = |rule: AccessRule| RuleFilter {
            resource: rule.resource,
            name: Some(rule.name),
            pattern: rule.pattern,
            principal: Some(rule.principal),
            host: Some(rule.host),
            operation: rule.operation,
            permission: rule.permission,
        };
        rules.access_rules().into_iter().map(exact_filter).collect()
    }
}

impl Resource {
    fn from_rule(rule: &AccessRule) -> Option<Self> {
        Some(Self {
            kind: ResourceType::from_code(rule.resource)?,
            name: rule.name.clone(),
            pattern: PatternType::from_code(rule.pattern)?,
        })
    }

    /// Returns a filter for the rules that apply to this resource.
    fn into_filter(self) -> RuleFilter {
        let pattern = match self.pattern {
            PatternType::Literal => MATCH,
            PatternType::Prefixed => PatternType::Prefixed.number(),
        };
        RuleFilter {
            resource: self.kind.number(),
            name: Some(self.name),
            pattern,
            ..RuleFilter::default()
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.kind, self.pattern) {
            (ResourceType::Cluster, _) => write!(f, "{}", self.kind),
            (kind, PatternType::Literal) => write!(f, "{kind}:{}", self.name),
            (kind, PatternType::Prefixed) => write!(f, "{kind}:{}{WILDCARD}", self.name),
        }
    }
}

/// Formats a rule as the arguments that create it.
struct RuleArguments<'a>(&'a AccessRule);

impl fmt::Display for RuleArguments<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(rule) = self;
        let operation = Operation::from_code(rule.operation).map_or_else(unknown, kebab_case);
        let resource = Resource::from_rule(rule).map_or_else(unknown, |it| it.to_string());
        write!(
            f,
            "{} {operation} {}",
            shell_quote(user_of(&rule.principal)),
            shell_quote(&resource)
        )?;
        if !allows(rule) {
            write!(f, " --deny")?;
        }
        match rule.host.as_str() {
            WILDCARD => Ok(()),
            host => write!(f, " --host {}", shell_quote(host)),
        }
    }
}

/// Quotes an argument for a shell and escapes control characters.
pub(super) fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/=,@".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    let escaped = text.chars().map(|c| match c {
        '\'' => "'\\''".to_owned(),
        c if c.is_control() => c.escape_default().to_string(),
        c => c.to_string(),
    });
    format!("'{}'", escaped.collect::<String>())
}

/// Converts a user name to a principal.
fn principal(user: &str) -> String {
    match user.starts_with(USER_PREFIX) {
        true => user.to_owned(),
        false => format!("{USER_PREFIX}{user}"),
    }
}

fn user_of(principal: &str) -> &str {
    principal.strip_prefix(USER_PREFIX).unwrap_or(principal)
}

/// Converts an operation's name to kebab case, such as `describe-configs`.
fn kebab_case(operation: Operation) -> String {
    let mut text = String::new();
    for c in operation.name().chars() {
        if c.is_ascii_uppercase() && !text.is_empty() {
            text.push('-');
        }
        text.push(c.to_ascii_lowercase());
    }
    text
}

fn parse_operations(text: &str) -> Result<Operations, String> {
    let operations = text
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());
    let operations: Vec<_> = operations.map(parse_operation).collect::<Result<_, _>>()?;
    match operations.is_empty() {
        true => Err("expected at least one operation".to_owned()),
        false => Ok(Operations(operations)),
    }
}

fn parse_operation(text: &str) -> Result<Operation, String> {
    let plain = |text: &str| text.replace(['-', '_'], "").to_ascii_lowercase();
    let mut operations = Operation::ALL.iter().copied();
    operations
        .find(|operation| plain(operation.name()) == plain(text))
        .ok_or_else(|| {
            let operations = Operation::ALL.iter().copied().map(kebab_case);
            format!(
                "expected one of {}",
                operations.collect::<Vec<_>>().join(", ")
            )
        })
}

fn parse_resource(text: &str) -> Result<Resource, String> {
    let kind = |name: &str| {
        let mut types = ResourceType::ALL.iter().copied();
        types.find(|kind| kind.name() == name)
    };
    if kind(text) == Some(ResourceType::Cluster) {
        return Ok(Resource {
            kind: ResourceType::Cluster,
            name: Acl::CLUSTER.to_owned(),
            pattern: PatternType::Literal,
        });
    }
    let parts = text.split_once(':').filter(|(_, name)| !name.is_empty());
    let parts = parts.and_then(|(type_name, name)| Some((kind(type_name)?, name)));
    let Some((kind, name)) = parts.filter(|(kind, _)| *kind != ResourceType::Cluster) else {
        return Err("expected topic:NAME, group:NAME, transactional-id:NAME or cluster".to_owned());
    };
    let (name, pattern) = match name.strip_suffix(WILDCARD) {
        Some(start) if !start.is_empty() => (start, PatternType::Prefixed),
        _ => (name, PatternType::Literal),
    };
    Ok(Resource {
        kind,
        name: name.to_owned(),
        pattern,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// A command line that has only the rule arguments.
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        rules: Rules,
    }

    #[test]
    fn an_acl_is_created_per_operation_and_resource() {
        let line = "add alice read,write topic:orders group:readers";
        let rules = Line::parse_from(line.split(' ')).rules.access_rules();
        let written = rules.iter().map(|rule| RuleArguments(rule).to_string());
        assert_eq!(
            written.collect::<Vec<_>>(),
            [
                "alice read topic:orders",
                "alice write topic:orders",
                "alice read group:readers",
                "alice write group:readers",
            ]
        );
    }

    #[test]
    fn an_acl_round_trips() {
        for written in [
            "topic:orders",
            "topic:pay*",
            "topic:*",
            "group:a:b",
            "cluster",
        ] {
            let read = parse_resource(written).unwrap();
            assert_eq!(read.to_string(), written);
        }
        let pay = parse_resource("topic:pay*").unwrap();
        assert_eq!(
            (pay.name.as_str(), pay.pattern),
            ("pay", PatternType::Prefixed)
        );
        for invalid in ["", "orders", "topic:", "topics:a", "cluster:x", ":a"] {
            assert!(parse_resource(invalid).is_err(), "{invalid}");
        }
        for operation in Operation::ALL {
            assert_eq!(parse_operation(&kebab_case(*operation)), Ok(*operation));
            assert_eq!(parse_operation(operation.name()), Ok(*operation));
        }
        assert!(parse_operation("any").is_err());
        let operations = vec![Operation::Write, Operation::Create];
        for written in ["write,create", "Write, CREATE,"] {
            assert_eq!(parse_operations(written).unwrap().0, operations);
        }
        assert!(parse_operations(",").is_err());
        let rule = AccessRule {
            resource: 2,
            name: "pay".to_owned(),
            pattern: 4,
            principal: "User:CN=o'neil".to_owned(),
            host: "10.0.0.0/8".to_owned(),
            operation: 10,
            permission: 2,
        };
        assert_eq!(
            RuleArguments(&rule).to_string(),
            "'CN=o'\\''neil' describe-configs 'topic:pay*' --deny --host 10.0.0.0/8"
        );
    }
}
