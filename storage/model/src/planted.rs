//! Deliberate defects that tests enable to prove that the simulators detect them.

/// Defines a crate's planted faults: the enum `Planted` and the functions `plant` and `is_planted`.
/// At most one fault is planted per thread. Without debug assertions, as in release builds, no
/// fault can be planted and `is_planted` is constant.
#[macro_export]
macro_rules! planted_faults {
    ($($(#[$doc:meta])* $fault:ident,)+) => {
        /// A deliberate defect.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            $($(#[$doc])* $fault,)+
        }

        #[cfg(debug_assertions)]
        impl Planted {
            /// Every fault that can be planted here.
            pub const ALL: &[Self] = &[$(Self::$fault,)+];
        }

        #[cfg(debug_assertions)]
        thread_local! {
            static PLANTED: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
        }

        /// Plants `fault` in the current thread, or clears the planted fault if it is `None`.
        #[cfg(debug_assertions)]
        pub fn plant(fault: Option<Planted>) {
            PLANTED.set(fault);
        }

        /// Whether `fault` is planted in the current thread.
        #[inline]
        #[must_use]
        pub fn is_planted(fault: Planted) -> bool {
            #[cfg(debug_assertions)]
            let planted = PLANTED.get() == Some(fault);
            #[cfg(not(debug_assertions))]
            let planted = {
                let _ = fault;
                false
            };
            planted
        }
    };
}
