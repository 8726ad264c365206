//! A client's encoding of the subscriptions and assignments of the classic protocol.

use std::collections::BTreeSet;

use bytes::Bytes;

/// A topic's name and a partition.
pub(crate) type Partition = (String, u32);

/// `ConsumerProtocolSubscription`, version 1.
pub(crate) fn subscription(topics: &[&str], owned: &BTreeSet<Partition>) -> Bytes {
    let mut blob = vec![0, 1];
    blob.extend(encode_count(topics.len()));
    topics
        .iter()
        .for_each(|topic| blob.extend(encode_string(topic)));
    blob.extend((-1i32).to_be_bytes());
    blob.extend(encode_partitions(owned));
    blob.into()
}

/// `ConsumerProtocolAssignment`, version 1.
pub(crate) fn assignment(partitions: &BTreeSet<Partition>) -> Bytes {
    let mut blob = vec![0, 1];
    blob.extend(encode_partitions(partitions));
    blob.extend((-1i32).to_be_bytes());
    blob.into()
}

/// Returns the owned partitions in a subscription.
pub(crate) fn owned_partitions(subscription: &[u8]) -> BTreeSet<Partition> {
    let mut rest = &subscription[2..];
    for _ in 0..read_i32(&mut rest) {
        read_string(&mut rest);
    }
    assert_eq!(read_i32(&mut rest), -1, "no user data");
    read_partitions(&mut rest)
}

/// Returns the partitions of an assignment. Empty bytes assign nothing.
pub(crate) fn assigned_partitions(assignment: &[u8]) -> BTreeSet<Partition> {
    match assignment {
        [] => BTreeSet::new(),
        blob => read_partitions(&mut &blob[2..]),
    }
}

fn encode_partitions(partitions: &BTreeSet<Partition>) -> Vec<u8> {
    let topics: BTreeSet<&String> = partitions.iter().map(|(topic, _)| topic).collect();
    let mut blob = encode_count(topics.len()).to_vec();
    for topic in topics {
        let topic_partitions: Vec<&Partition> =
            partitions.iter().filter(|(t, _)| t == topic).collect();
        blob.extend(encode_string(topic));
        blob.extend(encode_count(topic_partitions.len()));
        topic_partitions
            .iter()
            .for_each(|(_, partition)| blob.extend(partition.to_be_bytes()));
    }
    blob
}

fn encode_count(count: usize) -> [u8; 4] {
    u32::try_from(count).unwrap().to_be_bytes()
}

fn encode_string(text: &str) -> Vec<u8> {
    let mut blob = u16::try_from(text.len()).unwrap().to_be_bytes().to_vec();
    blob.extend(text.as_bytes());
    blob
}

fn read_partitions(rest: &mut &[u8]) -> BTreeSet<Partition> {
    let mut partitions = BTreeSet::new();
    for _ in 0..read_i32(rest) {
        let topic = read_string(rest);
        for _ in 0..read_i32(rest) {
            let partition = u32::try_from(read_i32(rest)).unwrap();
            assert!(partitions.insert((topic.clone(), partition)));
        }
    }
    partitions
}

fn read_i32(rest: &mut &[u8]) -> i32 {
    let (number, after) = rest.split_first_chunk().unwrap();
    *rest = after;
    i32::from_be_bytes(*number)
}

fn read_string(rest: &mut &[u8]) -> String {
    let (len, after) = rest.split_first_chunk().unwrap();
    let (name, after) = after.split_at(u16::from_be_bytes(*len).into());
    *rest = after;
    String::from_utf8(name.to_vec()).unwrap()
}
