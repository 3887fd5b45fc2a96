//! Commands on keys of any type, on strings and on counters.

use clap::Subcommand;
use kv_client::values::Plan;
use kv_types::values::Expiry;

use super::answer::Job;
use super::answer::Shape::{Applied, Plain, Ttl};
use super::arguments::{Logic, WhenArgs, Word, expiry, number};

/// A command on a key of any type.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Print the type of a key.
    #[command(after_help = "Example: kv type jobs")]
    Type {
        /// Key of any type.
        key: Word,
    },
    /// Set a key's TTL or expiry time.
    #[command(after_help = "Example: kv expire session 30m")]
    Expire {
        /// Key of any type.
        key: Word,
        /// A duration such as 90s, 500ms or 2h, or a timestamp such as 2030-01-31T12:00:00Z.
        #[arg(value_parser = expiry)]
        end: Expiry,
        #[command(flatten)]
        when: WhenArgs,
    },
    /// Remove a key's TTL.
    #[command(after_help = "Example: kv persist session")]
    Persist {
        /// Key of any type.
        key: Word,
    },
    /// Print a key's remaining TTL.
    #[command(after_help = "Example: kv ttl session")]
    Ttl {
        /// Key of any type.
        key: Word,
    },
}

impl KeyCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Type { key } => Plain.of(Plan.key(key).kind()),
            Self::Expire { key, end, when } => {
                Applied.of(Plan.key(key).expire_when(end, when.into()))
            }
            Self::Persist { key } => Applied.of(Plan.key(key).persist()),
            Self::Ttl { key } => Ttl.of(Plan.key(key).ttl()),
        })
    }
}

/// A command on a string.
#[derive(Debug, Subcommand)]
pub(crate) enum StringCommand {
    /// Print the length in bytes.
    #[command(after_help = "Example: kv string len greeting")]
    Len {
        /// Key of the string.
        key: Word,
    },
    /// Append bytes and print the new length.
    #[command(after_help = "Example: kv string append greeting world")]
    Append {
        /// Key of the string.
        key: Word,
        /// Bytes to append.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Print the bytes in an index range. Use -1 for the last byte.
    #[command(after_help = "Example: kv string range greeting 0 4")]
    Range {
        /// Key of the string.
        key: Word,
        /// Zero-based index of the first byte. Negative values count from the end.
        #[arg(allow_negative_numbers = true)]
        first: i64,
        /// Index of the last byte, inclusive. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = -1)]
        last: i64,
    },
    /// Overwrite bytes starting at an offset and print the new length.
    #[command(after_help = "Example: kv string set-range greeting 0 H")]
    SetRange {
        /// Key of the string.
        key: Word,
        /// Zero-based byte offset.
        offset: u64,
        /// Bytes to write.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Set a new value and print the old one.
    #[command(after_help = "Example: kv string swap light green")]
    Swap {
        /// Key of the string.
        key: Word,
        /// New value.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Print the value and delete the key.
    #[command(after_help = "Example: kv string take ticket")]
    Take {
        /// Key of the string.
        key: Word,
    },
    /// Print the value and set a new TTL.
    #[command(after_help = "Example: kv string renew session 30m")]
    Renew {
        /// Key of the string.
        key: Word,
        /// A duration such as 90s, 500ms or 2h, or a timestamp such as 2030-01-31T12:00:00Z.
        #[arg(value_parser = expiry)]
        end: Expiry,
    },
    /// Print the bit at an offset. Bit 0 is the most significant bit of the first byte.
    #[command(after_help = "Example: kv string bit seen 42")]
    Bit {
        /// Key of the string.
        key: Word,
        /// Zero-based bit offset.
        offset: u64,
    },
    /// Set a bit and print its previous value.
    #[command(after_help = "Example: kv string set-bit seen 42 1")]
    SetBit {
        /// Key of the string.
        key: Word,
        /// Zero-based bit offset.
        offset: u64,
        /// New value of the bit: 0 or 1.
        #[arg(value_parser = clap::value_parser!(u8).range(0..=1))]
        bit: u8,
    },
    /// Count the set bits in a byte range.
    #[command(after_help = "Example: kv string count-bits seen")]
    CountBits {
        /// Key of the string.
        key: Word,
        /// Zero-based index of the first byte. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = 0)]
        first: i64,
        /// Index of the last byte, inclusive. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = -1)]
        last: i64,
    },
    /// Print the offset of the first 0 or 1 bit, starting at a given byte.
    #[command(after_help = "Example: kv string find-bit seats 0")]
    FindBit {
        /// Key of the string.
        key: Word,
        /// Bit value to search for: 0 or 1.
        #[arg(value_parser = clap::value_parser!(u8).range(0..=1))]
        bit: u8,
        /// Zero-based index of the first byte. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = 0)]
        first: i64,
    },
    /// Store the result of a bitwise operation on strings and print its length.
    #[command(after_help = "Example: kv string store both and monday tuesday")]
    Store {
        /// Key to store the result in.
        key: Word,
        /// Bitwise operation.
        logic: Logic,
        /// Keys of the input strings. 'not' takes exactly one.
        #[arg(required = true, allow_negative_numbers = true)]
        sources: Vec<Word>,
    },
}

impl StringCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Len { key } => Plain.of(Plan.string(key).len()),
            Self::Append { key, value } => Plain.of(Plan.string(key).append(value)),
            Self::Range { key, first, last } => Plain.of(Plan.string(key).range(first, last)),
            Self::SetRange { key, offset, value } => {
                Plain.of(Plan.string(key).set_range(offset, value))
            }
            Self::Swap { key, value } => Plain.of(Plan.string(key).swap(value)),
            Self::Take { key } => Plain.of(Plan.string(key).take()),
            Self::Renew { key, end } => Plain.of(Plan.string(key).renew(end)),
            Self::Bit { key, offset } => Plain.of(Plan.string(key).bit(offset)),
            Self::SetBit { key, offset, bit } => {
                Plain.of(Plan.string(key).set_bit(offset, bit == 1))
            }
            Self::CountBits { key, first, last } => {
                Plain.of(Plan.string(key).count_bits(first, last))
            }
            Self::FindBit { key, bit, first } => {
                Plain.of(Plan.string(key).find_bit(bit == 1, first, None))
            }
            Self::Store { key, logic, sources } => {
                Plain.of(Plan.string(key).store(logic.into(), sources))
            }
        })
    }
}

/// A command on a counter.
#[derive(Debug, Subcommand)]
pub(crate) enum CounterCommand {
    /// Increment a counter by an integer and print the result.
    #[command(after_help = "Example: kv counter add stock -3")]
    Add {
        /// Key of the counter. A missing key starts at 0.
        key: Word,
        /// Amount to add. Use a negative number to subtract.
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        step: i64,
    },
    /// Increment a counter by a floating-point number and print the result.
    #[command(after_help = "Example: kv counter add-float distance 0.25")]
    AddFloat {
        /// Key of the counter. A missing key starts at 0.
        key: Word,
        /// Amount to add. Use a negative number to subtract.
        #[arg(allow_negative_numbers = true, value_parser = number)]
        step: f64,
    },
}

impl CounterCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Add { key, step } => Plain.of(Plan.counter(key).add(step)),
            Self::AddFloat { key, step } => Plain.of(Plan.counter(key).add_float(step)),
        })
    }
}
