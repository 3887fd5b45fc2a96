//! The kinds by which requests and their times are counted. Reports list counts in this order, so a
//! further kind goes to the end.

macro_rules! kinds {
    ($(#[$doc:meta])* $name:ident { $($(#[$each:meta])* $kind:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$each])* $kind,)*
        }

        impl $name {
            /// The number of kinds.
            pub const COUNT: usize = [$($word),*].len();
            /// All kinds, in the order of their numbers.
            pub const ALL: [Self; Self::COUNT] = [$(Self::$kind),*];

            /// The name in metrics, logs and JSON.
            pub fn name(self) -> &'static str {
                [$($word),*][self as usize]
            }
        }
    };
}

kinds!(
    /// A part of a request's time.
    Stage {
        /// In the node's queue, or behind a new leader that catches up.
        Waiting = "waiting",
        /// Behind a transaction that holds a key.
        Lock = "lock",
        /// Asking the leader of the meta group for a timestamp.
        Timestamp = "timestamp",
        /// On the way to this node's disk.
        Sync = "sync",
        /// Waiting for other replicas: for their copies after the own sync, or for a confirmation.
        Majority = "majority",
        /// Committed, and waiting for the store to apply it.
        Apply = "apply",
        /// In the store, which looks for the value.
        Read = "read",
        /// Answered, and waiting for the socket. The driver measures this, after the request's end.
        Reply = "reply",
    }
);

kinds!(
    /// A kind of request. Questions about the cluster itself are none: looking changes no figure.
    Operation {
        /// A read of one key.
        Get = "get",
        /// A read of a transaction, with its lock.
        Lock = "lock",
        /// A change of one key.
        Write = "write",
        /// A page of a range on one shard.
        Scan = "scan",
        /// The preparation of a transaction on one shard.
        Prepare = "prepare",
        /// The decision of a transaction or batch.
        Commit = "commit",
        /// A timestamp for a snapshot, or a question for an outcome.
        Other = "other",
    }
);

kinds!(
    /// The result of a request.
    Ending {
        /// It was carried out.
        Ok = "ok",
        /// The client is to ask again or elsewhere, which is part of normal work.
        Again = "again",
        /// It can never be carried out as it is.
        Invalid = "invalid",
        /// Its transaction was aborted, by anything but a deadlock.
        Aborted = "aborted",
        /// Its transaction was the victim of a deadlock.
        Deadlock = "deadlock",
        /// The node has too much to do.
        Overloaded = "overloaded",
        /// A disk is full.
        NoSpace = "no_space",
        /// No leader is known, or data are damaged.
        Unavailable = "unavailable",
    }
);

impl Ending {
    /// The results that are the fault of the cluster.
    pub const FAILURES: [Self; 3] = [Self::Overloaded, Self::NoSpace, Self::Unavailable];
}
