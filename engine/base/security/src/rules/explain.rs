//! Explains which rule decides an authorization, and which changes would allow it.

use std::fmt;

use millrace_replication::cluster::{Acl, Operation, PatternType, Permission};

use super::operations::covers_operation;
use super::{Resource, Rules, Subject, Verdict};

/// The explanation of an authorization decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// Whether the operation is allowed.
    pub is_allowed: bool,
    /// The reason for the decision.
    pub reason: Reason,
    /// The changes that together would allow the operation. Empty if it is already allowed.
    pub fixes: Vec<AclFix>,
}

/// The reason for an authorization decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The caller is in `super.users`.
    SuperUser,
    /// This rule decided.
    Rule(Acl),
    /// The resource has rules, but none allows the operation.
    NotAllowed,
    /// There is no rule for the resource: `allow.everyone.if.no.acl.found` decides.
    NoRules,
}

/// A change of the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclFix {
    /// Add this rule.
    Add(Acl),
    /// Remove this rule.
    Remove(Acl),
}

impl Rules {
    /// Decides an authorization and explains the result.
    #[must_use]
    pub fn explain(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Explanation {
        let verdict = self.decide(subject, operation, resource);
        let is_allowed = verdict.is_allowed();
        let reason = match verdict {
            Verdict::SuperUser => Reason::SuperUser,
            Verdict::Allowed(acl) | Verdict::Denied(acl) => Reason::Rule(acl.clone()),
            Verdict::NotAllowed => Reason::NotAllowed,
            Verdict::NoRules { .. } => Reason::NoRules,
        };
        let fixes = match is_allowed {
            true => Vec::new(),
            false => self.fixes(subject, operation, resource),
        };
        Explanation {
            is_allowed,
            reason,
            fixes,
        }
    }

    fn fixes(
        &self,
        subject: Subject<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Vec<AclFix> {
        let matching = self.matching(subject, resource).map(|rule| &*rule.acl);
        let (denied, allowed): (Vec<&Acl>, Vec<&Acl>) = matching
            .filter(|acl| covers_operation(acl, operation))
            .partition(|acl| acl.permission == Permission::Deny);
        let mut fixes: Vec<_> = denied.into_iter().cloned().map(AclFix::Remove).collect();
        if allowed.is_empty() {
            fixes.push(AclFix::Add(Acl {
                resource: resource.kind,
                name: resource.name.to_owned(),
                pattern: PatternType::Literal,
                principal: subject.principal.to_string(),
                host: "*".to_owned(),
                operation,
                permission: Permission::Allow,
            }));
        }
        fixes
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("the principal is in super.users"),
            Self::Rule(acl) => write!(f, "the rule {}", Flags(acl)),
            Self::NotAllowed => f.write_str("no rule for the resource allows it"),
            Self::NoRules => f.write_str("the resource has no ACLs"),
        }
    }
}

/// Formats the fix as `kafka-acls.sh` flags.
impl fmt::Display for AclFix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(acl) => write!(f, "--add {}", Flags(acl)),
            Self::Remove(acl) => write!(f, "--remove {}", Flags(acl)),
        }
    }
}

/// Formats a rule as the flags that create it.
struct Flags<'a>(&'a Acl);

impl fmt::Display for Flags<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(acl) = self;
        let permission = match acl.permission {
            Permission::Allow => "allow",
            Permission::Deny => "deny",
        };
        write!(f, "--{permission}-principal {}", Quoted(&acl.principal))?;
        if acl.host != "*" {
            write!(f, " --{permission}-host {}", Quoted(&acl.host))?;
        }
        write!(f, " --operation {} --{}", acl.operation, acl.resource)?;
        // The cluster flag takes no name.
        if acl.name != Acl::CLUSTER {
            write!(f, " {}", Quoted(&acl.name))?;
        }
        match acl.pattern {
            PatternType::Literal => Ok(()),
            PatternType::Prefixed => f.write_str(" --resource-pattern-type prefixed"),
        }
    }
}

/// Quotes a word for the shell and escapes control characters.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/=,@".contains(c);
        if !self.0.is_empty() && self.0.chars().all(is_plain) {
            return f.write_str(self.0);
        }
        f.write_str("'")?;
        for c in self.0.chars() {
            match c {
                '\'' => f.write_str("'\\''")?,
                c if c.is_control() => write!(f, "{}", c.escape_default())?,
                c => write!(f, "{c}")?,
            }
        }
        f.write_str("'")
    }
}
