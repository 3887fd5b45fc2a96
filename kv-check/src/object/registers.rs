//! Several registers that transactions read and write at once.

use smallvec::SmallVec;

use super::{Call, Object, PENDING};
use crate::names::Names;
use crate::stale::{self, Touch};

/// Operation of a transaction on one register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Access {
    /// Reads the register of this number; `None` if the result is unknown.
    Read(u32, Option<i64>),
    /// Writes it.
    Write(u32, i64),
}

impl Access {
    /// The number of its register.
    pub(crate) fn register(&self) -> u32 {
        let (Self::Read(register, _) | Self::Write(register, _)) = self;
        *register
    }
}

/// The value of a register that holds nothing.
pub(crate) const NIL: i64 = stale::ABSENT;

type Values = SmallVec<i64, 4>;

/// A number of registers, which hold nothing at first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Registers(pub(crate) usize);

impl Object for Registers {
    type State = Values;
    /// The operations of a transaction, in their order.
    type Action = Vec<Access>;

    fn initial(&self) -> Values {
        std::iter::repeat_n(NIL, self.0).collect()
    }

    fn step(&self, state: &Values, action: &Vec<Access>) -> Option<Values> {
        let mut state = Values::from(state.as_slice());
        self.apply(&mut state, action).then_some(state)
    }

    fn apply(&self, state: &mut Values, action: &Vec<Access>) -> bool {
        action.iter().all(|access| match *access {
            Access::Read(register, found) => {
                found.is_none_or(|found| state[register as usize] == found)
            }
            Access::Write(register, value) => {
                state[register as usize] = value;
                true
            }
        })
    }

    fn bytes(&self, state: &Self::State) -> usize {
        size_of_val(&state[..])
    }

    fn is_observation(&self, action: &Vec<Access>) -> bool {
        action.iter().all(|access| matches!(access, Access::Read(..)))
    }

    fn is_free(&self, state: &Values, action: &Vec<Access>) -> bool {
        action.iter().all(|access| match *access {
            Access::Read(register, found) => {
                found.is_none_or(|found| state[register as usize] == found)
            }
            Access::Write(..) => false,
        })
    }

    fn describe(&self, action: &Vec<Access>, names: &Names) -> (String, String) {
        let asked = action.iter().map(|access| match *access {
            Access::Read(register, _) => format!("read {}", names.of(register)),
            Access::Write(register, value) => format!("write {} {value}", names.of(register)),
        });
        let found = action.iter().filter_map(|access| match *access {
            Access::Read(register, Some(NIL)) => Some(format!("{} nil", names.of(register))),
            Access::Read(register, Some(found)) => Some(format!("{} {found}", names.of(register))),
            Access::Read(_, None) | Access::Write(..) => None,
        });
        (asked.collect::<Vec<_>>().join(", "), found.collect::<Vec<_>>().join(", "))
    }
}

/// The places of calls that prove a [stale read](stale) of one of `count` registers.
pub(crate) fn stale_read(count: usize, calls: &[Call<Vec<Access>>]) -> Option<Vec<usize>> {
    let mut registers: Vec<Vec<Touch>> = vec![Vec::new(); count];
    for (place, call) in calls.iter().enumerate() {
        let is_known = call.completed != PENDING;
        let completed = if is_known { call.completed as usize } else { stale::OPEN };
        for access in &call.action {
            let touches = &mut registers[access.register() as usize];
            if touches.last().is_none_or(|last| last.place != place) {
                let (invoked, (found, written, left)) = (call.invoked as usize, Default::default());
                touches.push(Touch {
                    place,
                    invoked,
                    completed,
                    has_failed: false,
                    found,
                    written,
                    left,
                });
            }
            let touch = touches.last_mut()?;
            match *access {
                // After its own write, a transaction no longer reads what others wrote.
                Access::Read(_, found) if touch.written.is_none() && is_known => {
                    touch.found = touch.found.or(found)
                }
                Access::Read(..) => {}
                Access::Write(_, value) => touch.written = Some(value),
            }
            touch.left = touch.written.or(touch.found).filter(|_| is_known);
        }
    }
    registers.iter().find_map(|touches| Some(stale::find(touches)?.conflict(touches)))
}
