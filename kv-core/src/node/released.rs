//! The ways into a node that earlier releases had. Drivers use [`Node::step`], which does all of this.

use core::time::Duration;

use super::{Arrival, Input, Node};
use crate::id::RequestHandle;
use crate::observe::{Histogram, Host};
use crate::time::Instant;
use crate::wire::{ClientRequest, Context};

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
        self.let_in(request, context, waited)
    }

    /// [`Arrival::WallClock`] without a step.
    pub fn set_unix_time(&mut self, now: Instant, unix_time: Duration) {
        self.set_wall_clock(now, unix_time);
    }

    /// [`Arrival::Crowded`] without a step.
    pub fn set_crowded(&mut self, is_crowded: bool) {
        self.on_arrival(Arrival::Crowded(is_crowded));
    }

    /// [`Arrival::Host`] without a step.
    pub fn set_host(&mut self, host: Host) {
        self.on_arrival(Arrival::Host(host.into()));
    }

    /// [`Arrival::ReplyTimes`] without a step.
    pub fn add_reply_times(&mut self, times: &Histogram) {
        self.on_arrival(Arrival::ReplyTimes((*times).into()));
    }
}
