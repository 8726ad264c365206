//! The index of access rules, and its authorization decisions.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use millrace_replication::cluster::{
    Acl, Cluster, Operation, PatternType, Permission, ResourceType,
};

use super::operations::{covers_operation, operations_of};
use super::patterns::{Patterns, PatternsBuilder};
use super::{Host, Resource, Subject};
use crate::{Principal, PrincipalError};

/// The wildcard principal, which matches all users.
const WILDCARD_PRINCIPAL: &str = "User:*";

/// The broker settings that affect authorization.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Policy {
    /// `super.users`.
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`. If set, a resource's first rule locks out all other users,
    /// and deleting its last rule opens it again.
    pub allow_everyone_if_no_acl_found: bool,
}

/// Identifies a version of the rules and the policy. Decisions stay valid while it is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RulesVersion {
    acls: u64,
    policy: u64,
}

/// The cluster's rules and policy, indexed for lookups.
#[derive(Debug)]
pub struct Rules {
    version: RulesVersion,
    policy: Policy,
    by_principal: HashMap<Box<str>, ByKind<Vec<Rule>>>,
    /// The patterns for which any principal has a rule.
    any_principal: ByKind<()>,
}

/// Patterns for each resource type, in the order of [`ResourceType::ALL`].
type ByKind<T> = [Patterns<T>; KINDS];

const KINDS: usize = ResourceType::ALL.len();

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) acl: Arc<Acl>,
    /// `None` if this version cannot parse the host.
    host: Option<Host>,
}

/// An authorization decision and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// A super user is allowed everything.
    SuperUser,
    /// This rule allows the operation, and none denies it.
    Allowed(&'a Acl),
    /// This rule denies the operation.
    Denied(&'a Acl),
    /// The resource has rules, but none allows the operation.
    NotAllowed,
    /// The resource has no rules, so the policy decides.
    NoRules {
        /// Whether the policy allows the operation.
        allowed: bool,
    },
}

impl Policy {
    /// Parses `super.users`. Principals are separated by semicolons, because names can contain
    /// commas.
    ///
    /// # Errors
    /// A principal is invalid.
    pub fn parse_super_users(text: &str) -> Result<BTreeSet<Principal>, PrincipalError> {
        let users = text.split(';').map(str::trim);
        users
            .filter(|user| !user.is_empty())
            .map(str::parse)
            .collect()
    }
}

impl Verdict<'_> {
    /// Returns whether the operation is allowed.
    #[must_use]
    pub const fn is_allowed(&self) -> bool {
        match self {
            Self::SuperUser | Self::Allowed(_) => true,
            Self::Denied(_) | Self::NotAllowed => false,
            Self::NoRules { allowed } => *allowed,
        }
    }
}

impl Rules {
    /// Indexes the rules in the cluster metadata. Rebuild the index when the rules or the policy
    /// change.
    #[must_use]
    pub fn new(cluster: &Cluster, policy: Policy) -> Self {
        let mut by_principal: HashMap<Box<str>, [PatternsBuilder<Vec<Rule>>; KINDS]> =
            HashMap::new();
        let mut any_principal: [PatternsBuilder<()>; KINDS] = Default::default();
        for acl in cluster.acls() {
            let kind = kind_index(acl.resource);
            let of_kind = &mut by_principal
                .entry(acl.principal.as_str().into())
                .or_default()[kind];
            of_kind.entry(acl.pattern, &acl.name).push(Rule {
                host: Host::parse(&acl.host).ok(),
                acl: acl.clone(),
            });
            any_principal[kind].entry(acl.pattern, &acl.name);
        }
        let mut hasher = DefaultHasher::new();
        policy.hash(&mut hasher);
        let by_principal = by_principal.into_iter();
        Self {
            version: RulesVersion {
                acls: cluster.acls_version(),
                policy: hasher.finish(),
            },
            policy,
            by_principal: by_principal
                .map(|(principal, kinds)| (principal, kinds.map(PatternsBuilder::build)))
                .collect(),
            any_principal: any_principal.map(PatternsBuilder::build),
        }
    }

    /// Returns the version of the rules and the policy.
    #[must_use]
    pub const fn version(&self) -> RulesVersion {
        self.version
    }

    /// Returns whether the subject may perform the operation on the resource.
    #[must_use]
    pub fn allows(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        self.decide(subject, operation, resource).is_allowed()
    }

    /// Decides whether the subject may perform the operation on the resource, and why.
    #[must_use]
    pub fn decide(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Verdict<'_> {
        if self.policy.super_users.contains(subject.principal) {
            return Verdict::SuperUser;
        }
        let mut allowed = None;
        for rule in self
            .matching(subject, resource)
            .filter(|rule| covers_operation(&rule.acl, operation))
        {
            match rule.acl.permission {
                Permission::Deny => return Verdict::Denied(&rule.acl),
                Permission::Allow => allowed = allowed.or(Some(&*rule.acl)),
            }
        }
        match allowed {
            Some(acl) => Verdict::Allowed(acl),
            None if self.has_rules_for(resource) => Verdict::NotAllowed,
            None => Verdict::NoRules {
                allowed: self.policy.allow_everyone_if_no_acl_found,
            },
        }
    }

    /// Returns whether the subject may perform the operation on some resource of this type, as
    /// idempotent producers require (KIP-679). That is the case if an allow rule is not entirely
    /// covered by a deny rule.
    #[must_use]
    pub fn allows_any(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        kind: ResourceType,
    ) -> bool {
        if self.policy.super_users.contains(subject.principal) {
            return true;
        }
        let rules = || {
            let of_kind = self
                .patterns_for(subject)
                .flat_map(|kinds| kinds[kind_index(kind)].all());
            let rules = of_kind.flat_map(|(.., rules)| rules);
            rules.filter(|rule| rule.applies_to(subject) && covers_operation(&rule.acl, operation))
        };
        let denials: Vec<&Acl> = rules()
            .filter(|rule| rule.acl.permission == Permission::Deny)
            .map(|rule| &*rule.acl)
            .collect();
        if denials.iter().any(|acl| is_for_all(acl)) {
            return false;
        }
        let mut allowed = rules().filter(|rule| rule.acl.permission == Permission::Allow);
        let is_covered = |acl: &Acl| denials.iter().any(|denial| covers(denial, acl));
        if allowed.any(|rule| is_for_all(&rule.acl) || !is_covered(&rule.acl)) {
            return true;
        }
        // Otherwise, the policy may allow a resource that has no rules.
        let any_principal = &self.any_principal[kind_index(kind)];
        let is_wildcard = |(pattern, name, &()): (PatternType, &str, &())| {
            pattern == PatternType::Literal && name == "*"
        };
        self.policy.allow_everyone_if_no_acl_found && !any_principal.all().any(is_wildcard)
    }

    /// Returns Kafka's `authorized_operations` bit field for the subject and the resource.
    #[must_use]
    pub fn authorized_operations(&self, subject: Subject<'_>, resource: Resource<'_>) -> i32 {
        let operations = operations_of(resource.kind).iter();
        let allowed = operations.filter(|operation| self.allows(subject, **operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << operation.number())
    }

    /// Returns the rules that match the subject and the resource, for any operation.
    pub(super) fn matching<'a>(
        &'a self,
        subject: Subject<'_>,
        resource: Resource<'_>,
    ) -> impl Iterator<Item = &'a Rule> {
        let of_kind = self
            .patterns_for(subject)
            .map(move |kinds| &kinds[kind_index(resource.kind)]);
        let rules = of_kind.flat_map(move |patterns| patterns.matching(resource.name).flatten());
        rules.filter(move |rule| rule.applies_to(subject))
    }

    fn patterns_for(&self, subject: Subject<'_>) -> impl Iterator<Item = &ByKind<Vec<Rule>>> {
        let principal = subject.principal.as_str();
        let principal = (principal != WILDCARD_PRINCIPAL).then(|| self.by_principal.get(principal));
        principal
            .flatten()
            .into_iter()
            .chain(self.by_principal.get(WILDCARD_PRINCIPAL))
    }

    fn has_rules_for(&self, resource: Resource<'_>) -> bool {
        let mut patterns = self.any_principal[kind_index(resource.kind)].matching(resource.name);
        patterns.next().is_some()
    }
}

impl Rule {
    /// Returns whether the rule applies to the caller's address. A rule with an unparsable host
    /// applies only if it denies.
    fn applies_to(&self, subject: Subject<'_>) -> bool {
        match self.host {
            Some(host) => host.contains(subject.address),
            None => self.acl.permission == Permission::Deny,
        }
    }
}

fn kind_index(kind: ResourceType) -> usize {
    kind as usize
}

fn is_for_all(acl: &Acl) -> bool {
    acl.pattern == PatternType::Literal && acl.name == "*"
}

/// Returns whether `denial` covers every resource of `allowed`, by name or by prefix.
fn covers(denial: &Acl, allowed: &Acl) -> bool {
    match denial.pattern {
        PatternType::Literal => {
            allowed.pattern == PatternType::Literal && allowed.name == denial.name
        }
        PatternType::Prefixed => allowed.name.starts_with(&denial.name),
    }
}
