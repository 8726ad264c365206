//! Translates character classes. Each result is a bracketed class of the `regex` crate.

use crate::PatternError;
use crate::cursor::Cursor;

const INVALID_RANGE: PatternError = PatternError::Syntax("invalid character class range");
const UNKNOWN_CLASS: PatternError = PatternError::Syntax("unknown character class");
const UNCLOSED: PatternError = PatternError::Syntax("missing closing ]");

pub(crate) const ANY: &str = r"[\x00-\x{10ffff}]";
const NOTHING: &str = r"[^\x00-\x{10ffff}]";

const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

/// RE2/J knows the general categories and the scripts of Unicode 6.0, by exactly these names.
const CATEGORIES: &str = "C Cc Cf Co Cs L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po \
    Ps S Sc Sk Sm So Z Zl Zp Zs";
const SCRIPTS: &str = "Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille \
    Buginese Buhid Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot \
    Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek \
    Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited \
    Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana Kayah_Li \
    Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic \
    Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian \
    Old_South_Arabian Old_Turkic Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan \
    Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tai_Tham \
    Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";

pub(crate) fn unicode_class_names() -> impl Iterator<Item = &'static str> {
    CATEGORIES
        .split(' ')
        .chain(SCRIPTS.split(' '))
        .chain(["Any"])
}

/// Reads what follows the `[` of a class.
pub(crate) fn bracketed(cursor: &mut Cursor<'_>) -> Result<String, PatternError> {
    let is_negated = cursor.skip("^");
    // The first character is literal even if it is `]`.
    let mut items = item(cursor)?;
    while !cursor.skip("]") {
        items += &item(cursor)?;
    }
    Ok(class(&items, is_negated))
}

/// Reads a class such as `\d` or `\p{Greek}`, if one comes next.
pub(crate) fn escaped(cursor: &mut Cursor<'_>) -> Result<Option<String>, PatternError> {
    let mut ahead = *cursor;
    let (Some('\\'), Some(letter)) = (ahead.next(), ahead.next()) else {
        return Ok(None);
    };
    let items = match letter.to_ascii_lowercase() {
        'd' => "0-9".to_owned(),
        's' => r"\t\n\f\r\x20".to_owned(),
        'w' => "0-9A-Za-z_".to_owned(),
        'p' => unicode(&mut ahead).ok_or(UNKNOWN_CLASS)?,
        _ => return Ok(None),
    };
    *cursor = ahead;
    Ok(Some(class(&items, letter.is_ascii_uppercase())))
}

/// Returns the class of a range of code points. Surrogates are valid, but occur in no text.
pub(crate) fn range(first: u32, last: u32) -> String {
    let first = char::from_u32(first).map_or(0xe000, u32::from);
    let last = char::from_u32(last).map_or(0xd7ff, u32::from);
    match first <= last {
        true => format!(r"[\x{{{first:x}}}-\x{{{last:x}}}]"),
        false => NOTHING.to_owned(),
    }
}

fn class(items: &str, is_negated: bool) -> String {
    format!("[{}{items}]", if is_negated { "^" } else { "" })
}

fn item(cursor: &mut Cursor<'_>) -> Result<String, PatternError> {
    if cursor.0.starts_with("[:")
        && let Some(name) = cursor.until(":]")
    {
        let name = name.strip_prefix("[:").ok_or(UNKNOWN_CLASS)?;
        let positive = name.strip_prefix('^').unwrap_or(name);
        let is_known = POSIX_CLASSES.split(' ').any(|known| known == positive);
        let items = is_known.then(|| format!("[:{positive}:]"));
        return Ok(class(&items.ok_or(UNKNOWN_CLASS)?, positive != name));
    }
    if let Some(class) = escaped(cursor)? {
        return Ok(class);
    }
    let first = character(cursor)?;
    let is_range = !cursor.0.starts_with("-]") && cursor.skip("-");
    let last = if is_range { character(cursor)? } else { first };
    (first <= last)
        .then(|| range(first, last))
        .ok_or(INVALID_RANGE)
}

fn character(cursor: &mut Cursor<'_>) -> Result<u32, PatternError> {
    match cursor.next().ok_or(UNCLOSED)? {
        '\\' => cursor.escaped(),
        literal => Ok(literal.into()),
    }
}

/// Reads what follows `\p`.
fn unicode(cursor: &mut Cursor<'_>) -> Option<String> {
    let name = match cursor.next()? {
        '{' => cursor.until("}")?.to_owned(),
        letter => letter.to_string(),
    };
    let positive = name.strip_prefix('^').unwrap_or(&name);
    let items = match unicode_class_names().find(|known| *known == positive)? {
        "Any" => ANY.to_owned(),
        "Cs" | "Unknown" => NOTHING.to_owned(),
        // RE2/J does not count unassigned code points.
        "C" => r"\p{Cc}\p{Cf}\p{Co}".to_owned(),
        category if category.len() <= 2 && category != "Yi" => format!(r"\p{{gc={category}}}"),
        script => format!(r"\p{{sc={script}}}"),
    };
    Some(class(&items, positive != name))
}
