//! Seeded bugs (mutants), which prove that the simulators find such bugs.
//!
//! A component lists its mutants with [`seeded_bugs`], and calls `is` at the point where each bug would be. Without
//! this crate's `mutants` feature, which only dev-dependencies enable, `is` is the constant `false`. A mutant is
//! enabled per thread, because a simulation runs on one thread.

pub use crate::seeded_bugs;

/// Whether this build can enable mutants. An optimized build of the programs or benchmarks fails to compile if it can.
pub const ENABLED: bool = cfg!(feature = "mutants");

/// Defines the seeded bugs of a component: the enum `Mutant`, the function `is`, which checks whether one is enabled,
/// and for tests the function `with`, which runs code with one enabled.
#[macro_export]
macro_rules! seeded_bugs {
    ($(#[$about:meta])* pub enum Mutant { $($(#[$what:meta])* $name:ident,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Mutant { $($(#[$what])* $name,)* }

        impl Mutant {
            /// Every mutant.
            pub const ALL: [Self; [$(stringify!($name)),*].len()] = [$(Self::$name),*];
        }

        $crate::mutant_switch!();
    };
}

/// The functions of [`seeded_bugs`]. They depend on a feature of this crate, not of the calling one.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant_switch {
    () => {
        /// Whether the mutant is enabled: always false in this build.
        #[inline(always)]
        pub const fn is(_: Mutant) -> bool {
            false
        }
    };
}

#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant_switch {
    () => {
        /// Whether the mutant is enabled on the current thread.
        #[inline]
        pub fn is(mutant: Mutant) -> bool {
            ACTIVE.get() == Some(mutant)
        }

        /// Runs `work` on this thread with one mutant enabled.
        pub fn with<T>(mutant: Mutant, work: impl FnOnce() -> T) -> T {
            struct Off;
            impl Drop for Off {
                fn drop(&mut self) {
                    ACTIVE.set(None);
                }
            }
            ACTIVE.set(Some(mutant));
            let _off = Off;
            work()
        }

        thread_local! {
            static ACTIVE: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
        }
    };
}

#[cfg(test)]
mod tests {
    seeded_bugs! {
        pub enum Mutant { First, Second, }
    }

    #[test]
    fn a_mutant_is_on_only_within_its_run() {
        assert!(!Mutant::ALL.into_iter().any(is));
        with(Mutant::First, || {
            assert!(is(Mutant::First) && !is(Mutant::Second));
        });
        assert!(!is(Mutant::First));
    }
}
