//! The descriptions of settings reported to Kafka tools. A setting that is a configuration key uses
//! that key's description.

use super::keys::KEYS;
use crate::catalogue::{Setting, Unit};

impl Setting {
    /// Returns the setting's description, with a note if it has no effect.
    #[must_use]
    pub fn documentation(&self) -> String {
        let help = match (self.row.help, self.row.alias_of) {
            ("", Some((key, Unit::Same))) => format!("Here: {key}. {}", help_of(key)),
            ("", Some((key, unit))) => format!("The same as {key}, in {}.", unit.name()),
            ("", None) if self.uses_key_help() => help_of(self.row.name).to_owned(),
            ("", None) => self.family.help.to_owned(),
            (help, _) => help.to_owned(),
        };
        match self.family.no_effect_reason {
            Some(reason) if self.row.tolerated.is_some() => {
                format!(
                    "{help} A value that asks for more protection than the default is refused: {reason}."
                )
            }
            Some(reason) => format!("{help} It has no effect: {reason}."),
            None => help,
        }
    }

    /// Returns whether this is an implemented broker setting that is also a configuration key.
    fn uses_key_help(&self) -> bool {
        // A topic setting can have the same name as the key that provides its default.
        let is_topic_setting = !self.row.defaults_from.is_empty();
        !is_topic_setting && self.no_effect_reason().is_none() && !help_of(self.row.name).is_empty()
    }
}

/// Returns the description of a configuration key.
fn help_of(key: &str) -> &'static str {
    let key = KEYS.iter().find(|entry| entry.name == key);
    key.map_or("", |key| key.help.trim())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::{broker, brokers};

    #[test]
    fn aliases_map_to_existing_keys() {
        for setting in brokers() {
            let Some((key, _)) = setting.row.alias_of else {
                continue;
            };
            let is_known = KEYS.iter().any(|entry| entry.name == key) || broker(key).is_some();
            assert!(
                is_known,
                "{} is an alias of the unknown key {key}",
                setting.row.name
            );
        }
    }
}
