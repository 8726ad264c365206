//! `docs/reference/settings.md`.

use millrace_engine::catalogue::{self, DynamicUpdateMode};
use millrace_engine::config::{KEYS, UpdateMode};
use millrace_model::TOPIC_SETTINGS;

use crate::{check, code, header, heading, row};

const BROKER: &str = "## Broker settings

Set `log.retention.ms` in the configuration file, as the variable `MILLRACE_LOG_RETENTION_MS`, or as the flag `--log-retention-ms`.
Kafka's variables, such as `KAFKA_LOG_RETENTION_MS`, also work.
Flags override the environment, which overrides the file.
Sizes and durations accept units, such as `64MiB` and `7d`.
`Reload` means that SIGHUP applies a change, and `dynamic` that `kafka-configs.sh` can set it.

";

fn is_dynamic(name: &str) -> bool {
    catalogue::broker(name).is_some_and(|setting| {
        setting.row.update_mode != DynamicUpdateMode::ReadOnly && setting.row.alias_of.is_none()
    })
}

#[test]
fn the_settings_page_is_current() {
    let mut page = heading("Settings") + BROKER;
    page += &header(&["Setting", "Default", "Update", "Description"]);
    for key in KEYS {
        let update = match (key.update, is_dynamic(key.name)) {
            (UpdateMode::Live, true) => "Reload, dynamic",
            (UpdateMode::Live, false) => "Reload",
            (UpdateMode::Restart, _) => "Restart",
        };
        page += &row(&[&code(key.name), &code(key.default), update, key.help.trim()]);
    }

    page += "\n## Other Kafka broker settings\n\n";
    page += "These settings are also implemented, and are set in the same ways.\n";
    page += "Kafka's remaining broker settings have no effect, or are refused if they ask for protection.\n\n";
    page += &header(&["Setting", "Default", "Description"]);
    let mut others: Vec<_> = catalogue::brokers()
        .filter(|setting| setting.no_effect_reason().is_none())
        .filter(|setting| KEYS.iter().all(|key| key.name != setting.row.name))
        .collect();
    others.sort_by_key(|setting| setting.row.name);
    for setting in others {
        // The default of an alias is that of its key.
        let default = setting
            .row
            .default
            .filter(|_| setting.row.alias_of.is_none());
        page += &row(&[
            &code(setting.row.name),
            &code(default.unwrap_or_default()),
            &setting.documentation(),
        ]);
    }

    page += "\n## Topic settings\n\nAll topic settings can be changed at run time.\n\n";
    page += &header(&[
        "Setting",
        "Default",
        "Valid values",
        "Broker default",
        "Description",
    ]);
    let mut topics = TOPIC_SETTINGS.to_vec();
    topics.sort_by_key(|setting| setting.name);
    for setting in topics {
        page += &row(&[
            &code(setting.name),
            &code(&setting.default_value()),
            &setting.values.to_string(),
            &code(setting.broker_name().unwrap_or_default()),
            &catalogue::topic(setting.name).unwrap().documentation(),
        ]);
    }
    check("reference/settings.md", &page);
}
