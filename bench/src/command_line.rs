//! Formats a command line for a report, so that it can be pasted into a shell.

/// The values of settings whose names contain one of these words are left out.
const SECRET_WORDS: [&str; 5] = ["password", "secret", "jaas", "token", "key"];

/// Returns the command with these arguments, without the secrets of `--broker-config`.
#[must_use]
pub fn format(arguments: impl IntoIterator<Item = String>) -> String {
    let (mut line, mut is_setting) = (String::from("millrace-bench"), false);
    for argument in arguments {
        let shown = match argument.strip_prefix("--broker-config=") {
            Some(setting) => format!("--broker-config={}", redacted(setting)),
            None if is_setting => redacted(&argument),
            None => argument.clone(),
        };
        is_setting = argument == "--broker-config";
        line.push(' ');
        line.push_str(&quoted(&shown));
    }
    line
}

fn redacted(setting: &str) -> String {
    let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
    let is_url_with_secret = value.contains("://") && value.contains(['@', '?']);
    match is_url_with_secret || SECRET_WORDS.iter().any(|word| name.contains(word)) {
        true => format!("{name}=REDACTED"),
        false => setting.to_owned(),
    }
}

fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=+.,:/@%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn words_are_quoted_and_secrets_are_left_out() {
        let arguments = [
            "--label",
            "it's $HOME",
            "--broker-config",
            "ssl.key.password=hidden",
            "--broker-config=otlp.endpoint=https://user:hidden@collector",
            "--broker-config=journal=off",
        ];
        assert_eq!(
            super::format(arguments.map(str::to_owned)),
            "millrace-bench --label 'it'\\''s $HOME' --broker-config ssl.key.password=REDACTED \
             --broker-config=otlp.endpoint=REDACTED --broker-config=journal=off"
        );
    }
}
