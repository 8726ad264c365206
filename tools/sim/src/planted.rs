//! The faults that can be planted in any of the product's crates.

use millrace_delays::planted as delays;
use millrace_engine::planted as engine;
use millrace_groups::planted as groups;
use millrace_queues::planted as queues;
use millrace_replication::partition::planted as replicas;
use millrace_replication::planted as metadata;
use millrace_storage::planted as storage;
use millrace_transactions::planted as transactions;

macro_rules! places {
    ($($variant:ident: $place:ident,)+) => {
        /// A fault in any crate. Faults are planted per thread, at most one in each crate.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the variants are named after the crates")]
        pub enum Planted {
            $($variant($place::Planted),)+
        }

        impl Planted {
            /// Returns the fault with this name.
            ///
            /// # Errors
            /// A message that lists the known faults if the name is unknown.
            pub fn by_name(name: &str) -> Result<Self, String> {
                let mut names = Vec::new();
                $(for fault in $place::Planted::ALL {
                    let fault_name = format!("{fault:?}");
                    if fault_name == name {
                        return Ok(Self::$variant(*fault));
                    }
                    names.push(fault_name);
                })+
                Err(format!("expected one of {}", names.join(", ")))
            }

            /// Plants the fault in the current thread.
            pub fn plant(self) {
                match self {
                    $(Self::$variant(fault) => $place::plant(Some(fault)),)+
                }
            }
        }
    };
}

places! {
    Delays: delays,
    Queues: queues,
    Engine: engine,
    Groups: groups,
    Replicas: replicas,
    Metadata: metadata,
    Storage: storage,
    Transactions: transactions,
}
