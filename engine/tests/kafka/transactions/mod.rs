//! Transactions as Kafka's clients send them, byte by byte, in both flows; and those of the native client.

mod changes;
mod damage;
mod ends;
mod faults;
mod native;
mod readers;

use millrace_testkit::transactional_producer as producer;
