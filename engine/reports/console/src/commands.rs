//! Builds the `millctl` shell command that is equivalent to a request.

/// A builder for a command on a named resource. Words are shell-quoted where needed.
#[derive(Clone, Debug)]
struct Command {
    line: String,
    name: String,
    /// Whether the name starts with a dash. It then follows `--`, so that it is not parsed as an
    /// option.
    is_dashed: bool,
    options: String,
}

impl Command {
    fn new(subcommand: &str, name: &str) -> Self {
        Self {
            line: format!("millctl {subcommand}"),
            name: shell_quote(name),
            is_dashed: name.starts_with('-'),
            options: String::new(),
        }
    }

    fn option(mut self, option: &str) -> Self {
        self.options += &format!(" {option}");
        self
    }

    fn flag(mut self, name: &str, value: &str) -> Self {
        // A separate value that starts with a dash would be parsed as another option.
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.options += &format!(" {name}{separator}{}", shell_quote(value));
        self
    }

    fn text(&self) -> String {
        let Self {
            line,
            name,
            is_dashed,
            options,
        } = self;
        match is_dashed {
            true => format!("{line}{options} -- {name}"),
            false => format!("{line} {name}{options}"),
        }
    }
}

/// Quotes a word for the shell, if necessary.
#[must_use]
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// Returns the command that creates a topic.
#[must_use]
pub fn create_topic(
    name: &str,
    partitions: Option<u32>,
    replicas: Option<usize>,
    configs: &[(String, String)],
) -> String {
    let mut command = Command::new("topic create", name);
    if let Some(partitions) = partitions {
        command = command.flag("--partitions", &partitions.to_string());
    }
    if let Some(replicas) = replicas {
        command = command.flag("--replication-factor", &replicas.to_string());
    }
    let set = |command: Command, (name, value): &(String, String)| {
        command.flag("--config", &format!("{name}={value}"))
    };
    configs.iter().fold(command, set).text()
}

/// Returns the command that changes or resets a topic's settings and adds partitions.
#[must_use]
pub fn alter_topic(
    name: &str,
    partitions: Option<u32>,
    configs: &[(String, Option<String>)],
) -> String {
    let mut command = Command::new("topic alter", name);
    if let Some(partitions) = partitions {
        command = command.flag("--partitions", &partitions.to_string());
    }
    let change = |command: Command, (name, value): &(String, Option<String>)| match value {
        Some(value) => command.flag("--config", &format!("{name}={value}")),
        None => command.flag("--reset", name),
    };
    configs.iter().fold(command, change).text()
}

/// Returns the command that deletes a topic.
#[must_use]
pub fn delete_topic(name: &str) -> String {
    Command::new("topic delete", name).text()
}

/// Returns the command that describes a topic.
#[must_use]
pub fn describe_topic(name: &str) -> String {
    Command::new("topic describe", name).text()
}

/// Returns a command, such as `user delete`, with a name and switches.
#[must_use]
pub fn with_name(subcommand: &str, name: &str, switches: &[&str]) -> String {
    let switches = switches.iter().copied();
    switches
        .fold(Command::new(subcommand, name), Command::option)
        .text()
}

/// Returns the command that adds or removes an ACL, or `None` if `millctl` cannot express the ACL.
#[must_use]
pub fn acl(verb: &str, rule: crate::summaries::Rule<'_>) -> Option<String> {
    rule.principal.strip_prefix("User:")?;
    let resource = match (rule.resource, rule.name, rule.is_prefix) {
        ("cluster", ..) => "cluster".to_owned(),
        (kind, name, true) => format!("{kind}:{name}*"),
        (_, name, false) if name.len() > 1 && name.ends_with('*') => return None,
        (kind, name, false) => format!("{kind}:{name}"),
    };
    let command = Command::new(&format!("acl {verb}"), rule.principal);
    let mut command = command
        .option(rule.operation)
        .option(&shell_quote(&resource));
    if !rule.is_allowed {
        command = command.option("--deny");
    }
    if rule.host != "*" {
        command = command.flag("--host", rule.host);
    }
    Some(command.text())
}

/// Returns the command that deletes a group.
#[must_use]
pub fn delete_group(group: &str) -> String {
    Command::new("group delete", group).text()
}

/// Returns the command that produces one text record, or `None` if a shell line cannot express the
/// record.
#[must_use]
pub fn produce(
    topic: &str,
    partition: Option<u32>,
    key: Option<&str>,
    value: Option<&str>,
    headers: &[(String, Option<String>)],
) -> Option<String> {
    let value = value?;
    let is_line = |text: &str| !text.contains(['\n', '\r', '\t', '\0']);
    if !is_line(value) || key.is_some_and(|key| !is_line(key)) {
        return None;
    }
    let mut command = Command::new("produce", topic);
    if let Some(partition) = partition {
        command = command.flag("--partition", &partition.to_string());
    }
    for (name, value) in headers {
        command = command.flag("--header", &format!("{name}={}", value.as_deref()?));
    }
    let value = shell_quote(value);
    Some(match key {
        // Neither key nor value contains a tab, so a tab can separate them.
        Some(key) => {
            let command = command.option("--key-separator \"$(printf '\\t')\"").text();
            format!(
                "printf '%s\\t%s\\n' {} {value} | {command}",
                shell_quote(key)
            )
        }
        None => format!("printf '%s\\n' {value} | {}", command.text()),
    })
}

/// Returns the command that resets a group's offsets. `flag` and `value` select the new offset,
/// as in `millctl group reset-offsets`.
#[must_use]
pub fn reset_group(
    group: &str,
    topic: &str,
    partitions: Option<&[u32]>,
    flag: &str,
    value: Option<&str>,
) -> String {
    let scope = match partitions {
        Some(partitions) => {
            let numbers: Vec<String> = partitions.iter().map(ToString::to_string).collect();
            format!("{topic}:{}", numbers.join(","))
        }
        None => topic.to_owned(),
    };
    let command = Command::new("group reset-offsets", group);
    let command = command.flag("--topic", &scope);
    let command = match value {
        Some(value) => command.flag(flag, value),
        None => command.option(flag),
    };
    command.option("--execute").text()
}

/// Returns the command that resets a share group in a topic.
#[must_use]
pub fn reset_queue(group: &str, topic: &str, to: &str) -> String {
    let command = Command::new("queue reset", group).flag("--topic", topic);
    command.flag("--to", to).option("--execute").text()
}

/// Returns the command that sends a share group's dead letters back.
#[must_use]
pub fn redrive(group: &str, skip_unusable: bool) -> String {
    let command = Command::new("queue redrive", group);
    match skip_unusable {
        true => command.option("--skip-unusable").text(),
        false => command.text(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_quoting_round_trips() {
        assert_eq!(shell_quote("retention.ms=1"), "retention.ms=1");
        assert_eq!(shell_quote(""), "''");
        assert_eq!(shell_quote("a b"), "'a b'");
        assert_eq!(shell_quote("it's $HOME"), "'it'\\''s $HOME'");
    }

    #[test]
    fn commands_describe_the_change() {
        let configs = [("retention.ms".to_owned(), "1".to_owned())];
        assert_eq!(
            create_topic("orders", Some(12), None, &configs),
            "millctl topic create orders --partitions 12 --config retention.ms=1"
        );
        let changes = [
            ("retention.ms".to_owned(), Some("2".to_owned())),
            ("segment.ms".to_owned(), None),
        ];
        assert_eq!(
            alter_topic("orders", None, &changes),
            "millctl topic alter orders --config retention.ms=2 --reset segment.ms"
        );
        assert_eq!(
            reset_group("a b", "orders", Some(&[0, 3]), "--to-earliest", None),
            "millctl group reset-offsets 'a b' --topic orders:0,3 --to-earliest --execute"
        );
        assert_eq!(
            produce("t", Some(1), None, Some("{}"), &[]).as_deref(),
            Some("printf '%s\\n' '{}' | millctl produce t --partition 1")
        );
        assert_eq!(produce("t", None, None, Some("a\nb"), &[]), None);
        assert_eq!(
            alter_topic("-x", None, &[("a".to_owned(), Some("-1".to_owned()))]),
            "millctl topic alter --config a=-1 -- -x"
        );
        assert_eq!(
            reset_group("--all", "-x", None, "--to-latest", None),
            "millctl group reset-offsets --topic=-x --to-latest --execute -- --all"
        );
    }
}
