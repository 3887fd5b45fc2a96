//! Mutants: deliberate bugs that the simulator must find.
//!
//! A simulator that finds no bugs proves nothing unless it is known to find those that exist. Each
//! mutant is one classic mistake, compiled in only with feature `mutants` (which only kv-sim's own
//! feature turns on) and even then off until one is chosen.
//!
//! A `planted!` hook marks the place of each bug; skip it when you read the protocol. A new hook
//! goes on a line of its own, never into an expression. Steps of more than one call are in the
//! files named `planted.rs`.
//!
//! A layer declares its mutants in its own crate with `declare_mutants!`, so that adding one does not rebuild kv-types
//! and everything above it.

/// The place of a planted bug. Without the feature `mutants` nothing of it is compiled.
///
/// `planted!(Bug)` is a condition, true if that [`Mutant`] was chosen. `planted!(Bug, step)` is a
/// step that only the bug takes. For a mutant that another crate declares, name its enum: `planted!(Mutant::Bug)`.
#[doc(hidden)]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::mutants::is_active($crate::mutants::Mutant::$bug)
    };
    ($list:ident::$bug:ident) => {
        $crate::mutants::is_key_active(const { $crate::mutants::key($list::$bug.id()) })
    };
    ($($bug:ident)::+, $step:expr) => {
        if $crate::planted!($($bug)::+) {
            $step;
        }
    };
}

/// Declares an enum `Mutant` with the id of each variant on the command line. The doc comment is also its summary.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_mutants {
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
static ACTIVE: core::sync::atomic::AtomicU32 = core::sync::atomic::AtomicU32::new(0);

/// The value of [`ACTIVE`] if `mutant` was chosen.
#[cfg(feature = "mutants")]
fn number(mutant: Mutant) -> u32 {
    mutant as u32 + 1
}

/// The value of `ACTIVE` if the mutant `id` of another crate was chosen: the FNV-1a hash of the id, with the top bit
/// set to distinguish it from the numbers of [`Mutant`].
#[doc(hidden)]
pub const fn key(id: &str) -> u32 {
    let mut hash: u32 = 0x811c_9dc5;
    let mut bytes = id.as_bytes();
    while let [byte, rest @ ..] = bytes {
        hash = (hash ^ *byte as u32).wrapping_mul(0x0100_0193);
        bytes = rest;
    }
    hash | 1 << 31
}

/// Chooses the mutant of this process by its id, whichever crate declares it.
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub fn activate_id(id: &str) {
    let value = Mutant::from_id(id).map_or_else(|| key(id), number);
    ACTIVE.store(value, core::sync::atomic::Ordering::SeqCst);
}

/// Returns whether the mutant with this [`key`] was chosen: never, in a build without the feature.
#[doc(hidden)]
#[inline(always)]
pub fn is_key_active(_key: u32) -> bool {
    #[cfg(feature = "mutants")]
    return ACTIVE.load(core::sync::atomic::Ordering::Relaxed) == _key;
    #[cfg(not(feature = "mutants"))]
    false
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
