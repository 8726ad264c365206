//! A parser for JAAS configurations, from which the users of SASL/PLAIN are read.
//!
//! ```text
//! KafkaServer {
//!     org.apache.kafka.common.security.plain.PlainLoginModule required
//!         user_alice="secret";
//! };
//! ```
//!
//! The setting `sasl.jaas.config` has the same syntax without the section. Errors give a line
//! number and never quote an option, because any word may be part of a password.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use millrace_net::tls::Password;

/// The setting that names a JAAS file.
pub(super) const FILE: &str = "java.security.auth.login.config";

/// The setting that contains login modules.
pub(super) const INLINE: &str = "sasl.jaas.config";

pub(super) const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
pub(super) const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

/// The login modules of Kafka's other mechanisms. They define no users.
const OTHER_MODULES: [&str; 3] = [
    SCRAM_MODULE,
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
    "com.sun.security.auth.module.Krb5LoginModule",
];

const USER_PREFIX: &str = "user_";
const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// A named list of login modules in a JAAS file.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) name: String,
    pub(super) modules: Vec<Module>,
}

/// A login module with its options.
#[derive(Debug)]
pub(super) struct Module {
    class: String,
    line: usize,
    options: Vec<(String, Password)>,
}

impl Module {
    pub(super) fn option(&self, name: &str) -> Option<&Password> {
        let found = self.options.iter().rfind(|(it, _)| it == name);
        found.map(|(_, value)| value)
    }

    /// Returns the options whose names start with `prefix`, without it.
    pub(super) fn options_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let options = self.options.iter();
        options.filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.expose())))
    }

    pub(super) fn has_users(&self) -> bool {
        let mut names = self.options.iter();
        names.any(|(name, _)| name.starts_with(USER_PREFIX))
    }
}

/// Parses a JAAS file.
///
/// # Errors
/// The line of the first syntax error, and what was expected.
pub(super) fn parse_file(text: &str) -> Result<Vec<Section>, String> {
    let mut parser = Parser::new(text)?;
    let mut sections = Vec::new();
    while parser.next.is_some() {
        let name = parser.word("the name of a section, such as KafkaServer")?;
        parser.expect('{')?;
        let mut modules = Vec::new();
        while !parser.take('}')? {
            modules.push(parser.module()?);
        }
        parser.take(';')?;
        sections.push(Section { name, modules });
    }
    Ok(sections)
}

/// Parses the value of `sasl.jaas.config`.
///
/// # Errors
/// As for [`parse_file`].
pub(super) fn parse_modules(text: &str) -> Result<Vec<Module>, String> {
    let mut parser = Parser::new(text)?;
    let mut modules = Vec::new();
    while parser.next.is_some() {
        modules.push(parser.module()?);
    }
    Ok(modules)
}

/// Returns the users that the modules define.
///
/// # Errors
/// A module is not one of Kafka's, or a user cannot be used.
pub(super) fn users(modules: &[Module]) -> Result<BTreeMap<String, Password>, String> {
    let mut users = BTreeMap::new();
    for module in modules {
        let invalid = |problem: &str| {
            Err(format!(
                "the login module in line {} {problem}",
                module.line
            ))
        };
        if module.class != PLAIN_MODULE && !OTHER_MODULES.contains(&module.class.as_str()) {
            return invalid(&format!(
                "is not one of Kafka's, and Java plugins are not supported; users with passwords belong in {PLAIN_MODULE}"
            ));
        }
        if module.class != PLAIN_MODULE {
            continue;
        }
        for (option, password) in &module.options {
            let Some(name) = option.strip_prefix(USER_PREFIX) else {
                continue;
            };
            if name.is_empty() || password.expose().is_empty() {
                return invalid("has a user with an empty name or password");
            }
            if is_placeholder(password) {
                return invalid("has a ${...} placeholder as a password, which is not expanded");
            }
            users.insert(name.to_owned(), password.clone());
        }
    }
    Ok(users)
}

/// Returns the password with which the broker itself logs in through a module of this class.
pub(super) fn own_password(modules: &[Module], class: &str) -> Option<Password> {
    let module = modules.iter().find(|module| module.class == class)?;
    module.option("password").cloned()
}

/// Returns whether a password is a `${...}` placeholder.
pub(super) fn is_placeholder(password: &Password) -> bool {
    password.expose().starts_with("${") && password.expose().ends_with('}')
}

/// Formats a PLAIN login module with these users and passwords.
pub(super) fn plain_module<'a>(users: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let escaped = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
    let mut module = format!("{PLAIN_MODULE} required");
    for (name, password) in users {
        module += &format!(
            " \"{USER_PREFIX}{}\"=\"{}\"",
            escaped(name),
            escaped(password)
        );
    }
    module + ";"
}

enum Token {
    Word(String),
    Punctuation(char),
}

struct Parser<'a> {
    rest: Peekable<Chars<'a>>,
    next: Option<Token>,
    /// The line of `next`, counted from 1.
    line: usize,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Result<Self, String> {
        let mut parser = Self {
            rest: text.chars().peekable(),
            next: None,
            line: 1,
        };
        parser.advance()?;
        Ok(parser)
    }

    fn module(&mut self) -> Result<Module, String> {
        let line = self.line;
        let class = self.word("the class of a login module")?;
        let flag = self.word("`required` after the class")?;
        if !FLAGS.iter().any(|known| known.eq_ignore_ascii_case(&flag)) {
            return Err(self.expected("`required` after the class"));
        }
        let mut options = Vec::new();
        while !self.take(';')? {
            let name = self.word("an option, or `;` after the last one")?;
            self.expect('=')?;
            options.push((name, Password::new(self.word("a value")?)));
        }
        Ok(Module {
            class,
            line,
            options,
        })
    }

    fn word(&mut self, description: &str) -> Result<String, String> {
        let Some(Token::Word(word)) = self.next.take() else {
            return Err(self.expected(description));
        };
        self.advance()?;
        Ok(word)
    }

    /// Consumes the next token if it is `mark`.
    fn take(&mut self, mark: char) -> Result<bool, String> {
        let is_next = matches!(self.next, Some(Token::Punctuation(next)) if next == mark);
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    fn expect(&mut self, mark: char) -> Result<(), String> {
        match self.take(mark)? {
            true => Ok(()),
            false => Err(self.expected(&format!("`{mark}`"))),
        }
    }

    fn expected(&self, description: &str) -> String {
        format!(
            "invalid JAAS syntax in line {}: expected {description}",
            self.line
        )
    }

    fn advance(&mut self) -> Result<(), String> {
        let is_mark = |c: char| "{}=;".contains(c);
        self.next = loop {
            let Some(first) = self.character() else {
                break None;
            };
            match (first, self.rest.peek().copied()) {
                _ if first.is_whitespace() => {}
                ('/', Some('/')) => while self.character().is_some_and(|c| c != '\n') {},
                ('/', Some('*')) => self.skip_comment()?,
                ('"' | '\'', _) => break Some(Token::Word(self.quoted(first)?)),
                _ if is_mark(first) => break Some(Token::Punctuation(first)),
                _ => {
                    let mut word = String::from(first);
                    let is_part = |c: &char| !c.is_whitespace() && !is_mark(*c) && *c != '"';
                    word.extend(std::iter::from_fn(|| self.rest.next_if(is_part)));
                    break Some(Token::Word(word));
                }
            }
        };
        Ok(())
    }

    fn character(&mut self) -> Option<char> {
        let character = self.rest.next()?;
        self.line += usize::from(character == '\n');
        Some(character)
    }

    fn skip_comment(&mut self) -> Result<(), String> {
        self.rest.next();
        while let Some(character) = self.character() {
            if character == '*' && self.rest.next_if_eq(&'/').is_some() {
                return Ok(());
            }
        }
        Err(self.expected("`*/` at the end of a comment"))
    }

    fn quoted(&mut self, quote: char) -> Result<String, String> {
        let mut text = String::new();
        while let Some(character) = self.rest.next_if(|c| *c != '\n') {
            match character {
                _ if character == quote => return Ok(text),
                '\\' => text.extend(self.character().map(|escaped| match escaped {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    other => other,
                })),
                _ => text.push(character),
            }
        }
        Err(self.expected("a closing quote"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    const SAMPLE: &str = "// users\r\nKafkaServer {\r\n  /* PLAIN */ org.apache.kafka.common.security.plain.PlainLoginModule REQUIRED\r\n\
        username=\"admin\" password=\"SECRET\"\r\n  user_admin = \"SECRET;}//\" user_b=SECRET \"user_c@d\"='SECRET\\\"';\r\n\
        org.apache.kafka.common.security.scram.ScramLoginModule required user_e=\"SECRET\";\r\n};\r\nClient { a.B optional; };\r\n";

    fn pairs(users: &BTreeMap<String, Password>) -> Vec<(&str, &str)> {
        let users = users.iter();
        users
            .map(|(name, it)| (name.as_str(), it.expose()))
            .collect()
    }

    #[test]
    fn users_are_the_options_of_the_plain_module() {
        let sections = parse_file(SAMPLE).unwrap();
        assert_eq!(sections[0].name, "KafkaServer");
        let expected = [
            ("admin", "SECRET;}//"),
            ("b", "SECRET"),
            ("c@d", "SECRET\""),
        ];
        assert_eq!(pairs(&users(&sections[0].modules).unwrap()), expected);
        assert!(users(&sections[1].modules).unwrap_err().contains("line 8"));
    }

    #[test]
    fn errors_name_the_missing_part() {
        for (options, reason) in [
            ("user_a=\"b\"", "`;`"),
            ("user_a=\"b;", "closing quote"),
            ("user_a;", "`=`"),
            ("user_a=\"\";", "empty name or password"),
            ("user_a=\"${PASSWORD}\";", "placeholder"),
            ("/* user_a=b;", "`*/`"),
        ] {
            let modules = parse_modules(&format!("{PLAIN_MODULE} required {options}"));
            let error = modules.and_then(|modules| users(&modules)).unwrap_err();
            assert!(error.contains(reason), "{options}: {error}");
        }
    }

    #[test]
    fn any_name_and_password_survive_formatting() {
        let mut random = fastrand::Rng::with_seed(39);
        let alphabet: Vec<char> = "ab\\\"' ;=/*{ä".chars().collect();
        for _ in 0..2_000 {
            let mut word = || -> String {
                let length = random.usize(1..8);
                (0..length)
                    .map(|_| alphabet[random.usize(..alphabet.len())])
                    .collect()
            };
            let (name, password) = (word(), word());
            let user = (name.as_str(), password.as_str());
            let modules = parse_modules(&plain_module([user].into_iter())).unwrap();
            assert_eq!(pairs(&users(&modules).unwrap()), [user]);
        }
    }

    #[test]
    fn damaged_files_neither_panic_nor_reveal_a_password() {
        let mut random = fastrand::Rng::with_seed(39);
        for _ in 0..5_000 {
            let mut text = SAMPLE.to_owned();
            for _ in 0..random.usize(1..4) {
                let at = random.usize(..text.len());
                let end = text.len().min(at + random.usize(..12));
                let replacement =
                    ["", "\"", ";", "{", "}", "/*", "\\", "\n", " "][random.usize(..9)];
                text.replace_range(at..end, replacement);
            }
            let errors = match parse_file(&text) {
                Ok(sections) => {
                    let results = sections.iter().map(|section| users(&section.modules));
                    results.filter_map(Result::err).collect()
                }
                Err(error) => vec![error],
            };
            assert!(!errors.concat().contains("SECRET"), "{errors:?}");
        }
    }
}
