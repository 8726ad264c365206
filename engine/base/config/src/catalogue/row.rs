//! The definition of a setting, and the builder methods used to write the tables.

use millrace_model::spelling;

/// A group of settings that the broker treats alike.
#[derive(Debug)]
pub struct Family {
    /// The description used for rows that have none of their own.
    pub help: &'static str,
    /// The reason these settings have no effect, or `None` if they are implemented.
    pub no_effect_reason: Option<&'static str>,
    /// The settings.
    pub rows: &'static [Row],
}

/// The Kafka definition of a setting.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The setting's name.
    pub name: &'static str,
    /// The value type.
    pub kind: Kind,
    /// Kafka's default, or `None` if the default is null or the setting is required.
    pub default: Option<&'static str>,
    /// Constraints on the value, in addition to its type.
    pub constraint: Constraint,
    /// The update mode.
    pub update_mode: DynamicUpdateMode,
    /// Whether Kafka omits the setting from its documentation and from descriptions.
    pub is_internal: bool,
    /// The Millrace key that this setting is an alias of, and this setting's unit. `None` if it is
    /// not an alias.
    pub alias_of: Option<(&'static str, Unit)>,
    /// Broker settings that provide the default. The first one that is set applies.
    pub defaults_from: &'static [&'static str],
    /// For a setting that asks for protection and is not implemented: the values, beside the
    /// default and the legal range, that ask for nothing more than the broker does. All others are
    /// rejected.
    pub tolerated: Option<&'static [&'static str]>,
    /// The description, or empty to use that of the family or the configuration key.
    pub help: &'static str,
}

/// The type of a value. The discriminant is its code in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean = 1,
    /// A string.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 16-bit integer.
    Short = 4,
    /// A 64-bit integer.
    Long = 5,
    /// A floating point number.
    Double = 6,
    /// A comma-separated list of strings.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// A secret, whose value is never reported.
    Password = 9,
}

/// A constraint on a value, in addition to its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Constraint {
    /// No constraint.
    Any,
    /// A number in this inclusive range.
    Range(i64, i64),
    /// A number in this inclusive range, or -1.
    RangeOrMinusOne(i64, i64),
    /// One of these values. For a list, the constraint applies to each element.
    OneOf(&'static [&'static str]),
    /// One of these values, ignoring case.
    OneOfIgnoringCase(&'static [&'static str]),
}

/// The dynamic update mode of a broker setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DynamicUpdateMode {
    /// Read once at startup.
    ReadOnly,
    /// Can be updated per broker.
    PerBroker,
    /// Can be updated per broker or cluster-wide.
    ClusterWide,
}

/// The unit of an alias, relative to the key that it maps to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// The same unit as the key.
    Same,
    /// Minutes, for a key in milliseconds.
    Minutes,
    /// Hours, for a key in milliseconds.
    Hours,
}

impl Unit {
    /// Returns the factor that converts this unit to the key's unit.
    #[must_use]
    pub const fn factor(self) -> i64 {
        match self {
            Self::Same => 1,
            Self::Minutes => 60_000,
            Self::Hours => 3_600_000,
        }
    }

    /// Returns the unit's name for use in a sentence.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Same => "the same unit",
            Self::Minutes => "minutes",
            Self::Hours => "hours",
        }
    }
}

impl Row {
    /// Validates `value` and returns it in Kafka's canonical form: trimmed, with sizes and
    /// durations as plain numbers.
    ///
    /// # Errors
    /// The value is invalid. The error describes the valid values.
    pub fn canonical(&self, value: &str) -> Result<String, String> {
        let value = value.trim();
        match self.kind {
            Kind::Boolean => match spelling::boolean(value) {
                Some(value) => Ok(value.to_string()),
                None => Err("must be either true or false".to_owned()),
            },
            Kind::Int => self.number(value, i64::from(i32::MIN), i64::from(i32::MAX)),
            Kind::Short => self.number(value, i64::from(i16::MIN), i64::from(i16::MAX)),
            Kind::Long => self.number(value, i64::MIN, i64::MAX),
            Kind::Double => self.double(value),
            Kind::List => self.list(value),
            Kind::String | Kind::Class | Kind::Password => self.check_value(value),
        }
    }

    /// Returns whether the broker may start with this canonical value although it has no effect.
    #[must_use]
    pub fn tolerates(&self, value: &str) -> bool {
        let is_in_range =
            matches!(self.constraint, Constraint::Range(..)) && self.canonical(value).is_ok();
        self.tolerated.is_none_or(|values| {
            is_in_range || self.default == Some(value) || values.contains(&value)
        })
    }

    fn number(&self, value: &str, min: i64, max: i64) -> Result<String, String> {
        let (min, max, may_be_minus_one) = match self.constraint {
            Constraint::Range(from, to) => (min.max(from), max.min(to), false),
            Constraint::RangeOrMinusOne(from, to) => (from, to, true),
            Constraint::Any | Constraint::OneOf(_) | Constraint::OneOfIgnoringCase(_) => {
                (min, max, false)
            }
        };
        let number = value.parse().ok().or_else(|| self.parse_with_unit(value));
        match number {
            Some(-1) if may_be_minus_one => Ok("-1".to_owned()),
            Some(number) if (min..=max).contains(&number) => Ok(number.to_string()),
            _ if may_be_minus_one => {
                Err(format!("must be -1, or a whole number from {min} to {max}"))
            }
            _ => Err(format!("must be a whole number from {min} to {max}")),
        }
    }

    /// Parses a duration or size with a unit suffix, if the setting's name indicates one.
    fn parse_with_unit(&self, value: &str) -> Option<i64> {
        let number = if self.name.ends_with(".ms") {
            u64::try_from(spelling::duration(value)?.as_millis()).ok()?
        } else if self.name.contains("bytes") {
            spelling::bytes(value)?
        } else {
            return None;
        };
        i64::try_from(number).ok()
    }

    fn double(&self, value: &str) -> Result<String, String> {
        let number = value
            .parse::<f64>()
            .ok()
            .filter(|number| number.is_finite());
        match (number, self.constraint) {
            (Some(number), Constraint::Range(min, max))
                if number < min as f64 || number > max as f64 =>
            {
                Err(format!("must be a number from {min} to {max}"))
            }
            // Keep the original text, because Java formats large numbers differently from Rust.
            (Some(_), _) => Ok(value.to_owned()),
            (None, _) => Err("must be a number".to_owned()),
        }
    }

    fn list(&self, value: &str) -> Result<String, String> {
        if value.is_empty() {
            return Ok(String::new());
        }
        let elements: Result<Vec<String>, String> = value
            .split(',')
            .map(|element| self.check_value(element.trim()))
            .collect();
        Ok(elements?.join(","))
    }

    fn check_value(&self, value: &str) -> Result<String, String> {
        let is_valid = match self.constraint {
            Constraint::OneOf(allowed) => allowed.contains(&value),
            Constraint::OneOfIgnoringCase(allowed) => allowed
                .iter()
                .any(|allowed| allowed.eq_ignore_ascii_case(value)),
            Constraint::Any | Constraint::Range(..) | Constraint::RangeOrMinusOne(..) => true,
        };
        match self.constraint {
            _ if is_valid => Ok(value.to_owned()),
            Constraint::OneOf(allowed) | Constraint::OneOfIgnoringCase(allowed) => {
                Err(format!("must be one of {}", allowed.join(", ")))
            }
            _ => unreachable!("the other constraints accept every string"),
        }
    }
}

/// Builder methods for the tables: `int("num.io.threads").with_default("8").from(1).cluster_wide()`.
impl Row {
    const fn new(name: &'static str, kind: Kind) -> Self {
        Self {
            name,
            kind,
            default: None,
            constraint: Constraint::Any,
            update_mode: DynamicUpdateMode::ReadOnly,
            is_internal: false,
            alias_of: None,
            defaults_from: &[],
            tolerated: None,
            help: "",
        }
    }

    /// Sets the default.
    pub(super) const fn with_default(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    /// Sets the minimum.
    pub(super) const fn at_least(self, min: i64) -> Self {
        self.within(min, i64::MAX)
    }

    /// Sets the minimum and maximum.
    pub(super) const fn within(mut self, min: i64, max: i64) -> Self {
        self.constraint = Constraint::Range(min, max);
        self
    }

    /// Sets the minimum and maximum, and also allows -1.
    pub(super) const fn within_or_minus_one(mut self, min: i64, max: i64) -> Self {
        self.constraint = Constraint::RangeOrMinusOne(min, max);
        self
    }

    /// Sets the valid values.
    pub(super) const fn one_of(mut self, values: &'static [&'static str]) -> Self {
        self.constraint = Constraint::OneOf(values);
        self
    }

    /// Sets the valid values, ignoring case.
    pub(super) const fn one_of_ignoring_case(mut self, values: &'static [&'static str]) -> Self {
        self.constraint = Constraint::OneOfIgnoringCase(values);
        self
    }

    /// Allows per-broker updates.
    pub(super) const fn per_broker(mut self) -> Self {
        self.update_mode = DynamicUpdateMode::PerBroker;
        self
    }

    /// Allows per-broker and cluster-wide updates.
    pub(super) const fn cluster_wide(mut self) -> Self {
        self.update_mode = DynamicUpdateMode::ClusterWide;
        self
    }

    /// Marks the setting as internal in Kafka.
    pub(super) const fn internal(mut self) -> Self {
        self.is_internal = true;
        self
    }

    /// Makes the setting an alias of `key`.
    pub(super) const fn alias_of(mut self, key: &'static str, unit: Unit) -> Self {
        self.alias_of = Some((key, unit));
        self
    }

    /// Sets the broker settings that provide the default.
    pub(super) const fn defaults_from(mut self, names: &'static [&'static str]) -> Self {
        self.defaults_from = names;
        self
    }

    /// Rejects all values but the default, those in the range, and these.
    pub(super) const fn tolerate_only(mut self, values: &'static [&'static str]) -> Self {
        self.tolerated = Some(values);
        self
    }

    /// Sets the description.
    pub(super) const fn description(mut self, help: &'static str) -> Self {
        self.help = help;
        self
    }
}

pub(super) const fn boolean(name: &'static str) -> Row {
    Row::new(name, Kind::Boolean)
}

pub(super) const fn string(name: &'static str) -> Row {
    Row::new(name, Kind::String)
}

pub(super) const fn int(name: &'static str) -> Row {
    Row::new(name, Kind::Int)
}

pub(super) const fn short(name: &'static str) -> Row {
    Row::new(name, Kind::Short)
}

pub(super) const fn long(name: &'static str) -> Row {
    Row::new(name, Kind::Long)
}

pub(super) const fn double(name: &'static str) -> Row {
    Row::new(name, Kind::Double)
}

pub(super) const fn list(name: &'static str) -> Row {
    Row::new(name, Kind::List)
}

pub(super) const fn class(name: &'static str) -> Row {
    Row::new(name, Kind::Class)
}

pub(super) const fn password(name: &'static str) -> Row {
    Row::new(name, Kind::Password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_formatted_as_in_kafka() {
        for (row, input, expected) in [
            (boolean("a"), " True ", "true"),
            (long("retention.ms"), "7 days", "604800000"),
            (int("segment.bytes"), "1m", "1048576"),
            (int("threads"), " 8 ", "8"),
            (int("level").within_or_minus_one(1, 9), "-1", "-1"),
            (double("ratio").within(0, 1), "0.5", "0.5"),
            (list("a").one_of(&["x", "y"]), "x, y", "x,y"),
            (list("a"), "", ""),
            (
                string("a").one_of_ignoring_case(&["UPGRADE"]),
                "upgrade",
                "upgrade",
            ),
        ] {
            assert_eq!(row.canonical(input).as_deref(), Ok(expected), "{input}");
        }
    }

    #[test]
    fn values_out_of_kafka_ranges_are_rejected() {
        for (row, input) in [
            (boolean("a"), "1"),
            (int("threads"), "2147483648"),
            (int("threads"), "1k"),
            (int("threads").at_least(1), "0"),
            (int("level").within_or_minus_one(1, 9), "0"),
            (double("ratio").within(0, 1), "1.1"),
            (double("ratio"), "NaN"),
            (list("a").one_of(&["x", "y"]), "x,z"),
            (string("a").one_of(&["x"]), "X"),
        ] {
            assert!(row.canonical(input).is_err(), "{input}");
        }
    }
}
