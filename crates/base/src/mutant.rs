//! Seeded bugs (mutants), which prove that the simulators find such bugs.
//!
//! A component lists its own with [`seeded_bugs`], and asks `is` where the mistake would be made. Without this crate's feature
//! `mutants`, which only the dev-dependencies of tests enable, the answer is the constant `false`. A mutant is switched on for
//! one thread, because a simulated world runs on one.

pub use crate::seeded_bugs;

/// Whether this build can switch mutants on. An optimized build of the programs or benchmarks fails to compile if it can.
pub const ENABLED: bool = cfg!(feature = "mutants");

/// Defines the seeded bugs of a component: an enum `Mutant`, whether one of them is on (`is`), and for tests
/// a way to run with one (`with`).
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

#[cfg(not(feature = "mutants"))]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant_switch {
    () => {
        /// Whether the present thread is to make this mistake: no.
        #[inline(always)]
        #[must_use]
        pub const fn is(_: Mutant) -> bool {
            false
        }
    };
}

#[cfg(feature = "mutants")]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant_switch {
    () => {
        /// Whether the present thread is to make this mistake.
        #[inline]
        #[must_use]
        pub fn is(mutant: Mutant) -> bool {
            ACTIVE.get() == Some(mutant)
        }

        /// Runs `work` on this thread with one mistake switched on.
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
