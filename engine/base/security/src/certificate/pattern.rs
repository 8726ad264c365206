//! Java's regular expressions, matched in linear time.
//!
//! A look-ahead that only literal text precedes has a fixed position, so it is checked as a separate
//! expression. Other look-around and backreferences need backtracking, and are rejected.

use regex::{Captures, Regex, RegexBuilder};

/// Maximum bytes of a compiled expression.
const MAX_SIZE: usize = 1 << 20;

/// A pattern that must match a whole text.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    anchored: Regex,
    required: Vec<Regex>,
    forbidden: Vec<Regex>,
}

impl Pattern {
    /// Compiles a pattern, or returns the reason in one line.
    pub(super) fn new(java: &str) -> Result<Self, String> {
        let mut tokens = tokens(java);
        let (mut required, mut forbidden) = (Vec::new(), Vec::new());
        while let Some((start, end)) = fixed_look_ahead(&tokens) {
            let (before, inner) = (tokens[..start].concat(), tokens[start + 3..end].concat());
            let condition = compile(&format!("^{before}(?:{inner})"))?;
            if condition.captures_len() > 1 {
                return Err("a group in a look-ahead must not capture; write (?:...)".to_owned());
            }
            match tokens[start + 2].as_str() {
                "=" => required.push(condition),
                _ => forbidden.push(condition),
            }
            tokens.drain(start..=end);
        }
        let rest = tokens.concat();
        // Compiled alone first, because unbalanced parentheses would escape the anchors.
        let anchored = compile(&rest).and_then(|_| compile(&format!("^(?:{rest})$")))?;
        Ok(Self {
            anchored,
            required,
            forbidden,
        })
    }

    pub(super) fn captures<'a>(&self, text: &'a str) -> Option<Captures<'a>> {
        let matches = |it: &Regex| it.is_match(text);
        let is_allowed = self.required.iter().all(matches) && !self.forbidden.iter().any(matches);
        self.anchored.captures(text).filter(|_| is_allowed)
    }
}

/// Splits a pattern into characters, escapes and whole classes, in the syntax of `regex`.
fn tokens(java: &str) -> Vec<String> {
    let (mut tokens, mut token, mut depth) = (Vec::new(), String::new(), 0);
    let mut rest = java.chars().peekable();
    while let Some(c) = rest.next() {
        token.push(c);
        match c {
            '\\' => {
                let escaped = rest.next();
                token.extend(escaped);
                // In Java, a dash after a predefined class is literal.
                if depth > 0
                    && escaped.is_some_and(|it| "wWdDsS".contains(it))
                    && rest.next_if_eq(&'-').is_some()
                {
                    token.push_str(r"\-");
                }
            }
            '[' => {
                depth += 1;
                token.extend(rest.next_if_eq(&'^'));
                token.extend(rest.next_if_eq(&']'));
            }
            ']' if depth > 0 => depth -= 1,
            _ => {}
        }
        if depth == 0 || rest.peek().is_none() {
            tokens.push(std::mem::take(&mut token));
        }
    }
    tokens
}

/// Returns the parentheses of the first group, if it is a look-ahead that every match passes once
/// at the same position.
fn fixed_look_ahead(tokens: &[String]) -> Option<(usize, usize)> {
    let is_quantifier = |token: &String| matches!(token.as_str(), "*" | "+" | "?" | "{");
    let start = tokens
        .iter()
        .position(|it| it == "(" || is_quantifier(it))?;
    let (mut depth, mut end) = (0, None);
    for (at, token) in tokens.iter().enumerate() {
        match token.as_str() {
            "(" => depth += 1,
            ")" | "|" if depth == 0 => return None,
            ")" => {
                depth -= 1;
                end = end.or((depth == 0).then_some(at));
            }
            _ => {}
        }
    }
    let (opening, end) = (tokens.get(start..start + 3)?.concat(), end?);
    let is_repeated = tokens.get(end + 1).is_some_and(is_quantifier);
    (matches!(opening.as_str(), "(?=" | "(?!") && !is_repeated).then_some((start, end))
}

fn compile(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text)
        .size_limit(MAX_SIZE)
        .build()
        .map_err(|error| reason(&error))
}

/// Returns the reason for a pattern's error in one line.
fn reason(error: &regex::Error) -> String {
    let text = error.to_string();
    // The lines before the last one repeat the pattern.
    let last = text.lines().last().unwrap_or_default();
    match last.trim_start_matches("error: ") {
        reason if reason.starts_with("look-around") => {
            "a look-ahead may follow only literal text, and look-behind is not supported; \
             match that text outside the \
             capture group instead, as in ^CN=([^,]*),.*$"
                .to_owned()
        }
        reason => reason.to_owned(),
    }
}
