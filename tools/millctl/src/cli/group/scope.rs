//! Parses topic and partition arguments: `orders` or `orders:0,3`.

use std::fmt;

/// A topic, or some of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Scope {
    pub(in crate::cli) topic: String,
    /// `None` for all.
    pub(in crate::cli) partitions: Option<Vec<u32>>,
}

impl Scope {
    /// Returns whether the scope includes this partition.
    pub(in crate::cli) fn includes(&self, topic: &str, partition: u32) -> bool {
        let has_partition = |partitions: &Vec<u32>| partitions.contains(&partition);
        self.topic == topic && self.partitions.as_ref().is_none_or(has_partition)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(partitions) = &self.partitions else {
            return write!(f, "topic '{}'", self.topic);
        };
        let numbers: Vec<_> = partitions.iter().map(ToString::to_string).collect();
        write!(
            f,
            "partition {} of topic '{}'",
            numbers.join(", "),
            self.topic
        )
    }
}

pub(in crate::cli) fn parse_scope(text: &str) -> Result<Scope, String> {
    // Topic names cannot contain a colon.
    let (topic, partitions) = match text.split_once(':') {
        None => (text, None),
        Some((topic, numbers)) => {
            let numbers: Result<Vec<u32>, _> = numbers.split(',').map(str::parse).collect();
            let numbers = numbers.map_err(|_| {
                format!(
                    "'{text}' is not a topic with partitions; expected a form such as orders:0,3"
                )
            })?;
            (topic, Some(numbers))
        }
    };
    if topic.is_empty() {
        return Err("the topic name is empty".to_owned());
    }
    Ok(Scope {
        topic: topic.to_owned(),
        partitions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_partitions_round_trip() {
        let whole_topic = parse_scope("orders").unwrap();
        assert!(whole_topic.includes("orders", 9) && !whole_topic.includes("other", 9));
        assert_eq!(whole_topic.to_string(), "topic 'orders'");
        let subset = parse_scope("orders:0,3").unwrap();
        assert!(subset.includes("orders", 3) && !subset.includes("orders", 1));
        assert_eq!(subset.to_string(), "partition 0, 3 of topic 'orders'");
        for invalid in ["", ":1", "orders:", "orders:1,", "orders:-1", "orders:a"] {
            assert!(parse_scope(invalid).is_err(), "{invalid}");
        }
    }
}
