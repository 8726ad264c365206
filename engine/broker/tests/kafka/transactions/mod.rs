//! Tests transactions over the Kafka protocol in both transaction versions, and with the native
//! client.

mod changes;
mod damage;
mod ends;
mod faults;
mod native;
mod readers;

use millrace_testkit::transactional_producer as producer;
