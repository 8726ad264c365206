//! Makes this cluster's ACLs and quotas equal to the source's. Passwords cannot be read there.
//!
//! **Invariant:** the principal that requests a copy keeps its ACLs, and ALTER on the cluster.
//! **Invariant:** a mirror that follows ACLs adds a topic only while the topic's ACLs equal the source's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use millrace_console::mirror::{self, AccessChanges, Account, Outcome};
use millrace_kafka::{
    AclCreation, AlterQuotaEntry, AlterQuotaOperation, DescribeAclsRequest,
    DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
};
use millrace_latency::display::visible;
use millrace_model::{ErrorCode, MirrorStage, sort};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Acl, AclFilter, Command, Operation, Permission, QuotaChange, QuotaEntity, ResourceType,
};
use millrace_security::Principal;
use millrace_security::quota::{altered_quotas, entity_to_wire};
use millrace_security::rules::{Policy, Resource, Rules, Subject, parse_acl_creation};
use millrace_shard::shard::Shard;

use super::client::SourceClient;
use super::connection::check;
use super::definition::{Definition, MirrorTopic, topics_of};
use super::failure;
use super::peers::as_broker;
use crate::operations::rules::{self, format_acl};
use crate::operations::{Caller, Intent, quotas};

/// The value of a filter's field that matches everything.
const ANY: i8 = 1;

/// Maximum changes and warnings in a report, and ACLs in a command.
const MAX_LISTED: usize = 1_000;
const ACLS_PER_COMMAND: usize = 500;

/// The changes that would make this cluster's access control equal to the source's.
#[derive(Default)]
pub(super) struct AccessPlan {
    add: Vec<Acl>,
    remove: Vec<Acl>,
    /// The number of ACLs that both clusters have.
    equal: usize,
    quotas: BTreeMap<QuotaEntity, Vec<QuotaChange>>,
    warnings: Vec<String>,
    /// Why the ACLs could not be compared.
    pub(super) acl_error: Option<String>,
    /// Whether that is because the source has no authorizer.
    is_source_open: bool,
}

/// Applies the source's ACLs and quotas, if the mirror follows them. Returns the problems.
pub(super) async fn follow(
    shard: &Shard,
    client: &mut SourceClient,
    definition: &Definition,
) -> Vec<String> {
    let Some((owner, address)) = definition.owner.as_ref().filter(|_| !definition.is_halted) else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    let copy = async {
        let owner: Principal = owner.parse().map_err(|_| failure("the owner is invalid"))?;
        let mut plan = AccessPlan::compare(shard, client, &owner).await;
        let lost = match plan.removes() {
            true => lost_topic(shard, client).await?,
            false => None,
        };
        // A cut-over revokes Write at the source after draining, so this check follows the read.
        if is_cutting_over(shard, &client.name) {
            return Ok(());
        }
        if let Some(topic) = lost {
            plan.omit_removals();
            problems.push(format!(
                "no ACL or quota is removed here while the source lacks or has recreated `{topic}`, because it may have lost them too; `millctl mirror sync --access --yes` removes them"
            ));
        }
        problems.extend(plan.report().warnings);
        plan.apply(shard, &as_broker(shard), (&owner, *address))
            .await
    };
    if let Err(error) = copy.await {
        problems.insert(
            0,
            format!("ACLs and quotas are not copied: {}", error.message),
        );
    }
    problems
}

/// Records how the ACLs and quotas differ from the source's, if the mirror selects them.
pub(super) async fn account(
    shard: &Shard,
    client: &mut SourceClient,
    definition: &Definition,
    account: &mut Account,
) -> Result<(), Rejection> {
    const SUBJECT: mirror::Subject = mirror::Subject::Access;
    let Some((owner, _)) = &definition.owner else {
        return Ok(());
    };
    let owner: Principal = owner.parse().map_err(|_| failure("the owner is invalid"))?;
    let mut plan = AccessPlan::compare(shard, client, &owner).await;
    account.count(SUBJECT, Outcome::Copied, plan.equal);
    let mut remedy = "";
    if is_cutting_over(shard, &client.name) {
        // A cut-over revokes Write at the source.
        let count = plan.add.len() + plan.remove.len();
        let is_write =
            |it: &Acl, permission| (it.operation, it.permission) == (Operation::Write, permission);
        plan.add.retain(|it| !is_write(it, Permission::Deny));
        plan.remove.retain(|it| !is_write(it, Permission::Allow));
        account.count(
            SUBJECT,
            Outcome::Skipped,
            count - plan.add.len() - plan.remove.len(),
        );
        remedy = "; make this change yourself, because they are not copied during a cut-over";
    }
    let report = plan.report();
    account.count(
        SUBJECT,
        Outcome::Missing,
        report.count - report.changes.len(),
    );
    for change in report.changes {
        let message = format!("ACLs and quotas differ from the source's: {change}{remedy}");
        account.record(SUBJECT, Outcome::Missing, message);
    }
    if let Some(reason) = plan.acl_error.filter(|_| !plan.is_source_open) {
        account.record(
            SUBJECT,
            Outcome::Invisible,
            format!("ACLs are not compared: {reason}"),
        );
    }
    for warning in report.warnings {
        if account.findings.iter().all(|it| it.message != warning) {
            account.record(SUBJECT, Outcome::Warning, warning);
        }
    }
    Ok(())
}

/// Returns whether some topic from the source `mirror` is draining, sealing or promoted.
pub(super) fn is_cutting_over(shard: &Shard, mirror: &str) -> bool {
    let cluster = shard.metadata().cluster();
    let mut stages = cluster.mirror_topics(mirror).map(|(_, state)| state.stage);
    stages.any(|it| it == MirrorStage::Draining || it.is_sealed())
}

/// Returns a topic of the mirror that the source no longer has.
async fn lost_topic(shard: &Shard, client: &mut SourceClient) -> Result<Option<String>, Rejection> {
    let topics = topics_of(shard, &client.name, None);
    let names = topics.iter().map(|it| it.topic.name.to_string());
    let metadata = client.metadata(shard, Some(names.collect())).await?;
    let is_lost = |it: &&MirrorTopic| metadata.topic(&it.topic.name, it.state.source_id).is_err();
    Ok(topics
        .iter()
        .find(is_lost)
        .map(|it| it.topic.name.to_string()))
}

impl AccessPlan {
    /// Compares the clusters. What the source does not report stays as it is.
    pub(super) async fn compare(
        shard: &Shard,
        client: &mut SourceClient,
        owner: &Principal,
    ) -> Self {
        let mut plan = Self::default();
        let acls = plan.compare_acls(shard, client, owner.as_str()).await;
        plan.acl_error = acls.as_ref().err().map(|it| it.message.clone());
        let results = [
            ("ACLs", acls),
            ("quotas", plan.compare_quotas(shard, client).await),
            ("users", plan.compare_users(shard, client).await),
        ];
        for (kind, result) in results {
            let warning = |error: Rejection| format!("{kind} are not compared: {}", error.message);
            plan.warnings.extend(result.err().map(warning));
        }
        plan
    }

    /// Compares only the ACLs, if the mirror follows them.
    pub(super) async fn of_acls(
        shard: &Shard,
        client: &mut SourceClient,
        definition: &Definition,
    ) -> Self {
        let mut plan = Self::default();
        if let Some((owner, _)) = &definition.owner {
            let acls = plan.compare_acls(shard, client, owner).await;
            plan.acl_error = acls.err().map(|it| it.message);
        }
        plan
    }

    /// Fails if a copy of `topic` might be readable by more users than the source's topic.
    pub(super) fn check_topic(&self, shard: &Shard, topic: &str) -> Result<(), Rejection> {
        if let Some(reason) = self.acl_error.as_ref().filter(|_| !self.is_source_open) {
            return Err(failure(format!("its ACLs are unknown: {reason}")));
        }
        let applies = |it: &Acl| it.resource == ResourceType::Topic && it.applies_to(topic);
        let added = self.add.iter().map(|it| ("add", it));
        let mut changes = added.chain(self.remove.iter().map(|it| ("remove", it)));
        // A cut-over revokes Write at the source.
        if let Some((action, acl)) =
            changes.find(|(_, it)| it.operation != Operation::Write && applies(it))
        {
            let acl = format_acl(acl);
            return Err(failure(format!(
                "its ACLs differ from the source's; {action} this ACL here: {acl}"
            )));
        }
        let is_open = || !shard.metadata().cluster().acls().any(|it| applies(it));
        match shard.config().allow_everyone && self.add.iter().any(applies) && is_open() {
            true => Err(failure(
                "the source has ACLs for it, and everyone could read it here; add an ACL for the topic",
            )),
            false => Ok(()),
        }
    }

    pub(super) fn report(&self) -> AccessChanges {
        let added = self
            .add
            .iter()
            .map(|it| format!("add ACL: {}", format_acl(it)));
        let removed = self
            .remove
            .iter()
            .map(|it| format!("remove ACL: {}", format_acl(it)));
        let quotas = self.quotas.iter().flat_map(|(entity, changes)| {
            let parts = entity_to_wire(entity)
                .into_iter()
                .map(|it| match it.entity_name {
                    Some(name) => format!("{} {name:?}", it.entity_type),
                    None => format!("default {}", it.entity_type),
                });
            let entity = Vec::from_iter(parts).join(", ");
            changes.iter().map(move |it| match it.amount {
                Some(amount) => format!("set quota of {entity}: {}={}", it.key, amount.get()),
                None => format!("remove quota of {entity}: {}", it.key),
            })
        });
        let changes = added.chain(removed).chain(quotas);
        AccessChanges {
            count: changes.clone().count(),
            changes: changes.take(MAX_LISTED).collect(),
            warnings: self.warnings.iter().take(MAX_LISTED).cloned().collect(),
        }
    }

    pub(super) async fn apply(
        self,
        shard: &Shard,
        caller: &Caller<'_>,
        owner: (&Principal, IpAddr),
    ) -> Result<(), Rejection> {
        self.reject_lockout(shard, owner)?;
        // Additions come first, so that no resource is without ACLs in between.
        for acls in self.add.chunks(ACLS_PER_COMMAND) {
            rules::replace(shard, caller, Vec::new(), acls.to_vec()).await?;
        }
        for acls in self.remove.chunks(ACLS_PER_COMMAND) {
            let filters = acls.iter().map(AclFilter::exact).collect();
            rules::replace(shard, caller, filters, Vec::new()).await?;
        }
        for (entity, changes) in self.quotas {
            quotas::alter(shard, caller, entity, changes, Intent::Apply).await?;
        }
        Ok(())
    }

    fn removes(&self) -> bool {
        let mut quotas = self.quotas.values().flatten();
        !self.remove.is_empty() || quotas.any(|it| it.amount.is_none())
    }

    fn omit_removals(&mut self) {
        self.remove.clear();
        self.quotas.retain(|_, changes| {
            changes.retain(|it| it.amount.is_some());
            !changes.is_empty()
        });
    }

    fn reject_lockout(
        &self,
        shard: &Shard,
        (principal, address): (&Principal, IpAddr),
    ) -> Result<(), Rejection> {
        if self.add.is_empty() && self.remove.is_empty() || !shard.access().setup().accepts_acls() {
            return Ok(());
        }
        let (mut after, config) = (shard.metadata().cluster().clone(), shard.config());
        let added = self
            .add
            .chunks(ACLS_PER_COMMAND)
            .map(|it| (Vec::new(), it.to_vec()));
        let removed = self.remove.chunks(ACLS_PER_COMMAND);
        let removed = removed.map(|it| (it.iter().map(AclFilter::exact).collect(), Vec::new()));
        for (remove, add) in added.chain(removed) {
            after.apply(after.applied().next(), &Command::AlterAcls { remove, add })?;
        }
        let policy = Policy {
            super_users: config.super_users.0.clone(),
            allow_everyone_if_no_acl_found: config.allow_everyone,
        };
        let subject = Subject { principal, address };
        match Rules::new(&after, policy).allows(subject, Operation::Alter, Resource::CLUSTER) {
            true => Ok(()),
            false => Err(failure(format!(
                "the source's ACLs would deny {:?} ALTER on this cluster; allow that here first, or use a super user",
                principal.as_str()
            ))),
        }
    }

    async fn compare_acls(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
        owner: &str,
    ) -> Result<(), Rejection> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        let response = client.call_any(shard, request).await?;
        self.is_source_open =
            ErrorCode::from_i16(response.error_code) == ErrorCode::SecurityDisabled;
        check(
            response.error_code,
            "DescribeAcls",
            response.error_message.as_deref(),
        )?;
        let mut desired = BTreeSet::new();
        for resource in response.resources {
            for acl in resource.acls {
                let creation = AclCreation {
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name.clone(),
                    resource_pattern_type: resource.pattern_type,
                    principal: acl.principal,
                    host: acl.host,
                    operation: acl.operation,
                    permission_type: acl.permission_type,
                };
                // Leaving out a denial could expose records, so no ACL is copied then.
                desired.insert(parse_acl_creation(&creation).map_err(|error| {
                    let name = visible(&creation.resource_name, 300);
                    failure(format!(
                        "an ACL for `{name}` is not supported: {}",
                        error.message
                    ))
                })?);
            }
        }
        let is_numeric = |it: &&Acl| {
            let name = it.principal.strip_prefix("User:");
            name.is_some_and(|name| name.parse::<u64>().is_ok())
        };
        self.warnings.extend(desired.iter().find(is_numeric).map(|it| {
            format!(
                "the source's ACLs have numeric principals such as {}, as Confluent Cloud reports its accounts; they are copied as they are, and apply only to users with those names",
                it.principal
            )
        }));
        for acl in shard.metadata().cluster().acls() {
            if desired.remove(&**acl) {
                self.equal += 1;
            } else if acl.principal != owner {
                self.remove.push(Acl::clone(acl));
            }
        }
        self.add.extend(desired);
        // Denials are added first and removed last, because a change can take several commands.
        sort::by_key(&mut self.add, |it| it.permission != Permission::Deny);
        sort::by_key(&mut self.remove, |it| it.permission == Permission::Deny);
        Ok(())
    }

    async fn compare_quotas(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Result<(), Rejection> {
        let response = client
            .call_any(shard, DescribeClientQuotasRequest::default())
            .await?;
        check(
            response.error_code,
            "DescribeClientQuotas",
            response.error_message.as_deref(),
        )?;
        let mut desired = BTreeMap::new();
        for entry in response.entries.unwrap_or_default() {
            for value in entry.values {
                let operation = AlterQuotaOperation {
                    key: value.key,
                    value: value.value,
                    remove: false,
                };
                let (entity, ops) = (entry.entity.clone(), vec![operation]);
                match altered_quotas(&AlterQuotaEntry { entity, ops }) {
                    Ok((entity, changes)) => {
                        desired.extend(
                            changes
                                .into_iter()
                                .map(|it| ((entity.clone(), it.key), it.amount)),
                        );
                    }
                    Err(error) => self
                        .warnings
                        .push(format!("a quota is not copied: {}", error.message)),
                }
            }
        }
        for (entity, values) in shard.metadata().cluster().quotas() {
            for value in values {
                let key = (entity.clone(), value.key.clone());
                if *desired.entry(key.clone()).or_default() == Some(value.amount) {
                    desired.remove(&key);
                }
            }
        }
        for ((entity, key), amount) in desired {
            self.quotas
                .entry(entity)
                .or_default()
                .push(QuotaChange { key, amount });
        }
        Ok(())
    }

    async fn compare_users(
        &mut self,
        shard: &Shard,
        client: &mut SourceClient,
    ) -> Result<(), Rejection> {
        // Both forms ask for all users, but Kafka 4.4 does not answer a null list that it denies.
        let users = Some(Vec::new());
        let request = DescribeUserScramCredentialsRequest { users };
        let response = client.call_any(shard, request).await?;
        check(response.error_code, "DescribeUserScramCredentials", None)?;
        let cluster = shard.metadata().cluster();
        let missing = response
            .results
            .iter()
            .filter(|it| cluster.credentials(&it.user).is_empty());
        self.warnings.extend(missing.map(|it| {
            format!(
                "user {:?} exists only at the source, whose passwords cannot be read",
                it.user
            )
        }));
        Ok(())
    }
}
