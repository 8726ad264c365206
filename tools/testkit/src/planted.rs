//! Proves that scripted tests detect planted faults.

/// Defines one test for each fault of a crate's `planted` module. It plants the fault and passes if
/// the scenario, which must also be a test of its own, then fails.
#[macro_export]
macro_rules! detected_faults {
    ($planted:path: $($test:ident: $fault:ident by $scenario:path;)+) => {$(
        #[cfg(debug_assertions)]
        #[test]
        fn $test() {
            use $planted as faults;
            // A faulty trace must not replace the expected one.
            $crate::script::forbid_updates();
            faults::plant(Some(faults::Planted::$fault));
            let result = std::panic::catch_unwind($scenario);
            faults::plant(None);
            assert!(result.is_err(), "the scenario passes despite the fault");
        }
    )+};
}
