//! Formats effects as trace lines.

use std::fmt::Write as _;

use millrace_groups::record::{
    ClassicGroupValue, ConsumerMemberValue, CurrentMemberValue, OffsetValue,
};
use millrace_groups::{
    CommittedOffset, DescribedGroup, Effect, GroupRecord, OwnedPartitions, Response, TopicsImage,
};
use millrace_model::ErrorCode;

use super::log;

/// Short names for generated ids.
#[derive(Default)]
pub(crate) struct Names {
    uuids: Vec<String>,
}

impl Names {
    /// Replaces `#N` with ids. Unassigned numbers are left unchanged.
    pub(crate) fn resolve(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for (at, uuid) in self.uuids.iter().enumerate().rev() {
            line = line.replace(&format!("#{}", at + 1), uuid);
        }
        line
    }

    /// Replaces ids with `#N`.
    fn shorten(&mut self, text: &str) -> String {
        let mut short = String::new();
        let mut rest = text;
        while !rest.is_empty() {
            if let Some(uuid) = rest.get(..36).filter(|text| is_uuid(text)) {
                let at = self.uuids.iter().position(|known| known == uuid);
                let at = at.unwrap_or_else(|| {
                    self.uuids.push(uuid.to_owned());
                    self.uuids.len() - 1
                });
                write!(short, "#{}", at + 1).unwrap();
                rest = &rest[36..];
            } else {
                let next = rest.chars().next().unwrap();
                short.push(next);
                rest = &rest[next.len_utf8()..];
            }
        }
        short
    }
}

fn is_uuid(text: &str) -> bool {
    text.char_indices().all(|(at, char)| match at {
        8 | 13 | 18 | 23 => char == '-',
        _ => char.is_ascii_hexdigit(),
    })
}

pub(crate) fn effect(effect: &Effect, names: &mut Names, topics: &TopicsImage) -> Vec<String> {
    match effect {
        Effect::SendShareChanges { .. } => vec![format!("{effect:?}")],
        Effect::WakeAt(at) => vec![format!("wake at {at}")],
        Effect::Append { write, batch } => {
            let (kind, records) = log::read(batch);
            let mut lines = vec![format!("append {}{kind}", write.0)];
            for decoded in records {
                lines.push(format!("  {}", names.shorten(&record(&decoded, topics))));
            }
            lines
        }
        Effect::Respond { ticket, response } => {
            let text = format_response(response, topics);
            vec![names.shorten(&format!("{}: {text}", ticket.0))]
        }
    }
}

fn record(record: &GroupRecord, topics: &TopicsImage) -> String {
    let text = |value: Option<String>| value.unwrap_or_else(|| "removed".to_owned());
    match record {
        GroupRecord::Offset {
            group,
            topic,
            partition,
            value,
        } => {
            let value = text(value.as_ref().map(offset));
            format!("offset {group} {topic}-{partition} {value}")
        }
        GroupRecord::ClassicGroup { group, value } => {
            format!("classic {group} {}", text(value.as_ref().map(classic)))
        }
        GroupRecord::ConsumerGroup { group, value } => {
            let value = text(value.map(|value| format!("epoch={}", value.epoch)));
            format!("consumer {group} {value}")
        }
        GroupRecord::ConsumerMember {
            group,
            member,
            value,
        } => {
            let value = text(value.as_ref().map(consumer_member));
            format!("member {group} {member} {value}")
        }
        GroupRecord::TargetMetadata { group, value } => {
            let value = text(value.map(|value| format!("epoch={}", value.epoch)));
            format!("target {group} {value}")
        }
        GroupRecord::TargetMember {
            group,
            member,
            value,
        } => {
            let value = value
                .as_ref()
                .map(|value| format_partitions(&value.partitions, topics));
            format!("target {group} {member} {}", text(value))
        }
        GroupRecord::CurrentMember {
            group,
            member,
            value,
        } => {
            let value = value.as_ref().map(|value| current(value, topics));
            format!("current {group} {member} {}", text(value))
        }
        GroupRecord::Streams { .. } => format!("{record:?}"),
        GroupRecord::Regex {
            group,
            regex,
            value,
        } => {
            let value = value.as_ref().map(|value| value.topics.join("+"));
            format!("regex {group} {regex} {}", text(value))
        }
    }
}

fn offset(value: &OffsetValue) -> String {
    let mut text = format_committed_offset(&value.committed);
    write!(text, " at={}", value.commit_timestamp).unwrap();
    if let Some(expires_at) = value.expire_timestamp {
        write!(text, " expires={expires_at}").unwrap();
    }
    text
}

fn format_committed_offset(committed: &CommittedOffset) -> String {
    let mut text = committed.offset.to_string();
    if let Some(epoch) = committed.leader_epoch {
        write!(text, "@{epoch}").unwrap();
    }
    if !committed.metadata.is_empty() {
        write!(text, ":{}", committed.metadata).unwrap();
    }
    text
}

fn classic(value: &ClassicGroupValue) -> String {
    let mut text = format!(
        "type={} gen={} protocol={} leader={} since={}",
        value.protocol_type,
        value.generation,
        value.protocol.as_deref().unwrap_or("-"),
        value.leader.as_deref().unwrap_or("-"),
        value.state_timestamp
    );
    for member in &value.members {
        write!(
            text,
            " [{}{} {} {}]",
            member.member,
            instance(member.instance.as_ref()),
            blob(&member.subscription),
            blob(&member.assignment)
        )
        .unwrap();
    }
    text
}

fn consumer_member(value: &ConsumerMemberValue) -> String {
    let mut text = format!("topics={}", value.subscribed_topics.join("+"));
    if let Some(regex) = &value.subscribed_regex {
        write!(text, " regex={regex}").unwrap();
    }
    if let Some(instance) = &value.instance {
        write!(text, " instance={instance}").unwrap();
    }
    if value.classic.is_some() {
        text.push_str(" classic");
    }
    text
}

fn current(value: &CurrentMemberValue, topics: &TopicsImage) -> String {
    let mut text = format!(
        "epoch={} before={} {:?} {}",
        value.epoch,
        value.previous_epoch,
        value.state,
        format_partitions(&value.assigned, topics)
    );
    if !value.pending_revocation.is_empty() {
        let pending = format_partitions(&value.pending_revocation, topics);
        write!(text, " revoking {pending}").unwrap();
    }
    text
}

fn format_partitions(assignment: &[OwnedPartitions], topics: &TopicsImage) -> String {
    let mut entries = Vec::new();
    for owned in assignment {
        let name = topics.by_id.get(&owned.topic).map_or("?", String::as_str);
        entries.extend(owned.partitions.iter().map(|at| format!("{name}-{at}")));
    }
    format!("[{}]", entries.join(" "))
}

fn format_response(response: &Response, topics: &TopicsImage) -> String {
    match response {
        Response::Failed(failure) => failure.code.name().to_owned(),
        Response::MemberIdRequired { member } => format!("MEMBER_ID_REQUIRED {member}"),
        Response::Done => "done".to_owned(),
        Response::Joined(joined) => {
            let mut text = format!(
                "joined gen={} protocol={} leader={} member={}",
                joined.generation,
                joined.protocol_name.as_deref().unwrap_or("-"),
                joined.leader,
                joined.member
            );
            if joined.skip_assignment {
                text.push_str(" skip");
            }
            for member in &joined.members {
                let instance = instance(member.instance.as_ref());
                let metadata = blob(&member.metadata);
                write!(text, " [{}{instance} {metadata}]", member.member).unwrap();
            }
            text
        }
        Response::Synced {
            protocol_name,
            assignment,
            ..
        } => {
            let protocol = protocol_name.as_deref().unwrap_or("-");
            format!("synced protocol={protocol} {}", blob(assignment))
        }
        Response::Left(codes) => format!("left {}", format_results(codes)),
        Response::ConsumerHeartbeat {
            member,
            member_epoch,
            assignment,
            ..
        } => {
            let mut text = format!("beat {member} epoch={member_epoch}");
            if let Some(assignment) = assignment {
                write!(text, " {}", format_partitions(assignment, topics)).unwrap();
            }
            text
        }
        Response::Committed(codes) => format!("committed {}", format_results(codes)),
        Response::OffsetsDeleted(codes) => format!("deleted {}", format_results(codes)),
        Response::Offsets(offsets) => {
            let entries = offsets.iter().map(|offset| {
                let value = match offset.error {
                    ErrorCode::None => {
                        let value = offset.committed.as_ref();
                        value.map_or("-".to_owned(), format_committed_offset)
                    }
                    error => {
                        assert_eq!(offset.committed, None, "an error comes without an offset");
                        error.name().to_owned()
                    }
                };
                format!(" {}-{}={value}", offset.topic, offset.partition)
            });
            format!("offsets{}", entries.collect::<String>())
        }
        Response::Described(group) => format_description(group, topics),
        Response::StreamsHeartbeat(_) | Response::StreamsDescribed(_) => format!("{response:?}"),
        Response::SharePartitions(_) | Response::ShareChanges(_) => format!("{response:?}"),
        Response::Listed(groups) => {
            let entries = groups.iter().map(|group| {
                format!(
                    " [{} {} {} {}]",
                    group.group,
                    group.protocol_type,
                    group.state.name(),
                    group.group_type.name()
                )
            });
            format!("listed{}", entries.collect::<String>())
        }
    }
}

fn format_description(group: &DescribedGroup, topics: &TopicsImage) -> String {
    let mut text = format!(
        "{} {} {} type={} protocol={} epoch={}",
        group.group,
        group.group_type.name(),
        group.state.name(),
        group.protocol_type,
        group.protocol_name,
        group.epoch
    );
    for member in &group.members {
        write!(text, " [{}", member.member).unwrap();
        text.push_str(&instance(member.instance.as_ref()));
        match &member.consumer {
            None => {
                let (metadata, assignment) = (blob(&member.metadata), blob(&member.assignment));
                write!(text, " {metadata} {assignment}]").unwrap();
            }
            Some(assignment) => {
                let list = |all: &[(millrace_model::TopicId, String, Vec<u32>)]| {
                    let owned: Vec<OwnedPartitions> = all
                        .iter()
                        .map(|(topic, _, partitions)| OwnedPartitions {
                            topic: *topic,
                            partitions: partitions.clone(),
                        })
                        .collect();
                    self::format_partitions(&owned, topics)
                };
                write!(
                    text,
                    " epoch={}{} reads {} of {}]",
                    member.member_epoch,
                    if member.is_classic { " classic" } else { "" },
                    list(&assignment.current),
                    list(&assignment.target)
                )
                .unwrap();
            }
        }
    }
    text
}

fn instance(instance: Option<&String>) -> String {
    instance.map_or_else(String::new, |instance| format!(" ({instance})"))
}

fn format_results(codes: &[ErrorCode]) -> String {
    let names: Vec<&str> = codes.iter().map(|code| code.name()).collect();
    names.join(" ")
}

/// Formats text unchanged, and other bytes escaped, with `~` for each run of non-text bytes.
fn blob(blob: &[u8]) -> String {
    let mut text = String::from("'");
    let mut is_gap = false;
    for byte in blob {
        match byte {
            b'!'..=b'~' => {
                text.push(char::from(*byte));
                is_gap = false;
            }
            _ if !is_gap => {
                text.push('~');
                is_gap = true;
            }
            _ => {}
        }
    }
    text.push('\'');
    text
}
