//! The node's part of [`observe`](crate::observe): it times its requests ([`timing`]), adds spans to
//! the traces of callers ([`tracing`]), and gives an account of itself ([`reporting`]).

mod reporting;
mod timing;
mod tracing;
