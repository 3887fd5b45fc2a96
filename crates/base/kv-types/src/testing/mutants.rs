//! Mutants: deliberate bugs that the simulator must find.
//!
//! A simulator that finds no bugs proves nothing unless it is known to find those that exist. Each
//! mutant is one classic mistake, compiled in only with feature `mutants` (which only kv-sim's own
//! feature turns on) and even then off until one is chosen.
//!
//! A `planted!` hook marks the place of each bug; skip it when you read the protocol. A new hook
//! goes on a line of its own, never into an expression. Steps of more than one call are in the
//! files named `planted.rs`.

/// The place of a planted bug. Without the feature `mutants` nothing of it is compiled.
///
/// `planted!(Bug)` is a condition, true if that [`Mutant`] was chosen. `planted!(Bug, step)` is a
/// step that only the bug takes.
#[doc(hidden)]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::mutants::is_active($crate::mutants::Mutant::$bug)
    };
    ($bug:ident, $step:expr) => {
        if $crate::planted!($bug) {
            $step;
        }
    };
}

/// Declares [`Mutant`] with the name of each variant on the command line. The doc comment is also its summary.
macro_rules! mutants {
    ($($(#[doc = $doc:literal])+ $variant:ident = $id:literal,)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        pub enum Mutant {
            $($(#[doc = $doc])+ $variant,)*
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The name by which it is chosen on the command line.
            pub const fn id(self) -> &'static str {
                match self {
                    $(Self::$variant => $id,)*
                }
            }

            /// What the bug does, on one line.
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii(),)*
                }
            }
        }
    };
}

mod list;

pub use list::Mutant;

impl Mutant {
    /// The mutant named `id`.
    pub fn from_id(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.id() == id)
    }
}

#[cfg(feature = "mutants")]
static ACTIVE: core::sync::atomic::AtomicU16 = core::sync::atomic::AtomicU16::new(0);

/// The value of [`ACTIVE`] if `mutant` was chosen.
#[cfg(feature = "mutants")]
fn number(mutant: Mutant) -> u16 {
    mutant as u16 + 1
}

/// Chooses the mutant of this process; none turns all off. Every run of a process has the same one.
#[cfg(feature = "mutants")]
pub fn activate(mutant: Option<Mutant>) {
    let number = mutant.map_or(0, number);
    ACTIVE.store(number, core::sync::atomic::Ordering::SeqCst);
}

/// Returns whether `mutant` was chosen.
#[cfg(feature = "mutants")]
#[inline]
pub fn is_active(mutant: Mutant) -> bool {
    ACTIVE.load(core::sync::atomic::Ordering::Relaxed) == number(mutant)
}

/// Returns whether `mutant` was chosen: never, in a build without the feature.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_active(_mutant: Mutant) -> bool {
    false
}

/// Returns whether any mutant was chosen.
pub fn is_any_active() -> bool {
    #[cfg(feature = "mutants")]
    return ACTIVE.load(core::sync::atomic::Ordering::Relaxed) != 0;
    #[cfg(not(feature = "mutants"))]
    false
}

/// Returns whether this build holds the mutants. A production process refuses to start if it does.
pub const fn compiled_in() -> bool {
    cfg!(feature = "mutants")
}
