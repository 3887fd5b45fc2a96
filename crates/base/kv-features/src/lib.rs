//! One set of features for all builds in this repository. The crate has no code: see its manifest.
