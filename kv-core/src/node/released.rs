//! The ways into a node that earlier releases had. Drivers use [`Node::step`], which does all of this.

use core::time::Duration;

use super::{Arrival, Input, Node};
use crate::id::RequestHandle;
use crate::observe::{Histogram, Host};
use crate::time::Instant;
use crate::wire::{ClientRequest, Context, Refusal};

impl Node {
    /// A [step](Node::step) with one input.
    pub fn handle(&mut self, now: Instant, input: Input) {
        self.step(now, [input.into()]);
    }

    /// A [step](Node::step) with several inputs.
    pub fn handle_all(&mut self, now: Instant, inputs: impl IntoIterator<Item = Input>) {
        self.step(now, inputs.into_iter().map(Arrival::Input));
    }

    /// The first half of [`Arrival::Request`]. Returns true if the driver is to feed the request as an [`Input`];
    /// otherwise its refusal is an output.
    pub fn announce(
        &mut self,
        now: Instant,
        request: (RequestHandle, &ClientRequest),
        context: &Context,
        waited: Duration,
    ) -> bool {
        self.advance(now);
        self.core.admit(request, context, waited)
    }

    /// [`Arrival::WallClock`] without a step.
    pub fn set_unix_time(&mut self, now: Instant, unix_time: Duration) {
        self.core.set_wall_clock(now, unix_time);
    }

    /// Does nothing: a node works the same however busy its processor is.
    pub fn set_crowded(&mut self, _is_crowded: bool) {}

    /// [`Arrival::Host`] without a step.
    pub fn set_host(&mut self, host: Host) {
        self.on_arrival(Arrival::Host(host.into()));
    }

    /// [`Arrival::ReplyTimes`] without a step.
    pub fn add_reply_times(&mut self, times: &Histogram) {
        self.on_arrival(Arrival::ReplyTimes((*times).into()));
    }

    /// Decides by its context whether a request that has `waited` in the driver is worth handling.
    ///
    /// # Errors
    /// The refusal with which the driver answers instead. *Nothing was changed.*
    pub fn admit(&self, context: &Context, waited: Duration) -> Result<(), Refusal> {
        self.core.check_context(context, waited)
    }

    /// Returns false: no write waits for others.
    pub fn is_gathering(&self) -> bool {
        false
    }
}
