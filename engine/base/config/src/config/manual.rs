//! The manual page of the configuration file, generated from the table of keys.

use clap_mangen::roff::{Roff, bold, italic, roman};

use super::keys::KEYS;

/// Returns `millrace.toml(5)` in roff format.
#[must_use]
pub fn manual() -> String {
    let mut page = Roff::new();
    page.control("TH", ["millrace.toml", "5"])
        .control("SH", ["NAME"])
        .text([roman("millrace.toml - settings of the Millrace broker")])
        .control("SH", ["DESCRIPTION"])
        .text([
            roman("The file has one line per setting, such as "),
            bold("log.retention.ms = \"7 days\""),
            roman(", or is the "),
            bold("server.properties"),
            roman(" of a Kafka broker. The packages install it as "),
            italic("/etc/millrace/millrace.toml"),
            roman(". Environment variables override the file ("),
            bold("MILLRACE_LOG_RETENTION_MS"),
            roman("), and flags override both ("),
            bold("--log-retention-ms"),
            roman("). "),
            bold("millrace config"),
            roman(" prints the effective configuration and the source of each value."),
        ])
        .control("SH", ["SETTINGS"]);
    for key in KEYS {
        page.control("TP", [])
            .text([bold(key.name), roman(" = "), italic(key.default)])
            .text([roman(key.help.trim())]);
    }
    page.control("SH", ["SEE ALSO"]).text([
        bold("millrace"),
        roman("(1), "),
        bold("millctl"),
        roman("(1)"),
    ]);
    page.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_each_setting_with_its_default() {
        let page = manual();
        for key in KEYS {
            let line = format!("\n\\fB{}\\fR = \\fI", key.name.replace('-', "\\-"));
            assert!(page.contains(&line), "{line}");
        }
    }
}
