//! A built configuration with the source of each value, and its text form.

use super::keys::{Config, KEYS};
use super::sourced::{HIDDEN, Layer, SourcedValue, display_value};
use crate::catalogue;

/// A configuration, with the source of each value.
#[derive(Clone, Debug)]
pub struct Effective {
    /// The values.
    pub config: Config,
    /// Warnings for the operator, in the order in which they were found.
    pub warnings: Vec<String>,
    /// Whether the configuration file is entirely empty, without even a comment, which usually
    /// means that writing it failed.
    pub has_empty_file: bool,
    pub(super) layer: Layer,
    /// The `listener.name.*` settings under their full names, without their secrets.
    pub(super) prefixed: Vec<SourcedValue>,
}

impl Effective {
    /// Returns whether no source sets this key.
    #[must_use]
    pub fn is_default(&self, key: &str) -> bool {
        self.layer.is_default(key)
    }

    /// Formats the configuration as TOML, with each value's source in a comment. Secrets are
    /// replaced with `[hidden]`, which the broker rejects as a value.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let others = &self.layer.others;
        let has_named_listeners = !self.config.named_listeners.is_empty();
        let mut text = String::new();
        for key in KEYS {
            if key.name == "kafka" && has_named_listeners {
                continue;
            }
            let configured = others.get(key.name);
            let configured = configured.unwrap_or_else(|| self.layer.effective(key.name));
            let value = if has_login(&configured.text) {
                HIDDEN
            } else {
                &configured.text
            };
            text += &paragraph(key.help, key.name, value, configured);
        }
        for (name, configured) in others {
            let is_key = KEYS.iter().any(|key| key.name == *name);
            let Some(setting) = catalogue::broker(name).filter(|_| !is_key) else {
                continue;
            };
            // In TOML, a dotted name cannot extend the name of a value.
            let mut names = KEYS
                .iter()
                .map(|key| key.name)
                .chain(others.keys().copied());
            let extends = |other: &str| {
                let rest = name.strip_prefix(other);
                rest.is_some_and(|rest| rest.starts_with('.'))
            };
            let written = match names.any(extends) {
                true => quoted(name),
                false => (*name).to_owned(),
            };
            let help = setting.documentation();
            text += &paragraph(&help, &written, display_value(name, configured), configured);
        }
        for configured in &self.prefixed {
            let help = "A setting of one listener.";
            text += &paragraph(
                help,
                &quoted(&configured.name),
                &configured.text,
                configured,
            );
        }
        text.trim_end().to_owned() + "\n"
    }
}

/// Returns whether a value is an HTTP URL with `user:password@`.
fn has_login(value: &str) -> bool {
    let mut parts = value.split('/');
    let is_http = |it: &str| matches!(&*it.to_ascii_lowercase(), "http:" | "https:");
    parts.next().is_some_and(is_http) && parts.nth(1).is_some_and(|it| it.contains('@'))
}

fn paragraph(help: &str, name: &str, text: &str, configured: &SourcedValue) -> String {
    let is_bare = text.parse::<i64>().is_ok() || text.parse::<bool>().is_ok();
    let value = match is_bare {
        true => text.to_owned(),
        false => quoted(text),
    };
    format!(
        "# {}\n{name} = {value} # {}\n\n",
        help.trim(),
        configured.source
    )
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
