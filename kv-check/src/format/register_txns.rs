//! Transactions over several registers at once, as Jepsen records them.
//!
//! ```text
//! {:process 0, :type :invoke, :f :txn, :value [[:read :x nil] [:write :y 2]]}
//! {:process 0, :type :ok,     :f :txn, :value [[:read :x 1] [:write :y 2]]}
//! ```
//!
//! Registers hold nothing at first. Values may be written more than once.

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::jepsen_objects::{Meaning, Numbers, read};
use super::remarks::Account;
use super::source::Source;
use super::{Recorded, RegisterRecord};
use crate::object::{Access, Call, NIL, PENDING};
use crate::parse::ParseError;

/// Reads transactions. Registers that no chain of them connects are apart from each other, so that
/// the search has less to do.
pub(super) fn read_registers(
    source: &Source<'_>,
    nil_is_absent: bool,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    read(source, account, Accesses::default, |registers, mut calls, account| {
        let names = registers.0.names();
        if !nil_is_absent {
            doubt_late_nils(names.len(), &mut calls, account);
        }
        Ok(Recorded::Registers(apart(names, calls)))
    })
}

/// Takes reads of nil as reads of an empty register. After the first write they may be reads
/// without a result, which is a doubt.
fn doubt_late_nils(registers: usize, calls: &mut [Call<Vec<Access>>], account: &mut Account) {
    // For each register: when an operation had ended that shows a value there.
    let mut held = vec![PENDING; registers];
    for call in calls.iter().filter(|call| call.completed != PENDING) {
        for access in &call.action {
            if !matches!(access, Access::Read(_, None | Some(NIL))) {
                let held = &mut held[access.register() as usize];
                *held = call.completed.min(*held);
            }
        }
    }
    let (mut count, mut first) = (0, PENDING);
    for call in calls {
        for access in &mut call.action {
            if let Access::Read(register, found @ Some(NIL)) = access
                && held[*register as usize] < call.invoked
            {
                *found = None;
                (count, first) = (count + 1, call.invoked.min(first));
            }
        }
    }
    if count > 0 {
        account.doubt(format!(
            "{count} reads found nil after a value was written (event {first}): either the write was lost, \
             or nil means that the result is unknown. If nil means absent, pass --nil-is-absent"
        ));
    }
}

/// The registers in groups that no transaction connects.
fn apart(names: Vec<String>, calls: Vec<Call<Vec<Access>>>) -> Vec<RegisterRecord> {
    let groups = groups(names.len(), &calls);
    let mut apart: Vec<RegisterRecord> = Vec::new();
    // For each register: its group, and its number within.
    let mut within = vec![(0, 0); names.len()];
    let mut group_of = vec![None; names.len()];
    for (register, name) in names.into_iter().enumerate() {
        let group = *group_of[groups[register]].get_or_insert(apart.len());
        if group == apart.len() {
            apart.push(RegisterRecord::default());
        }
        let names = &mut apart[group].names;
        within[register] = (group, u32::try_from(names.len()).expect("as many as all at most"));
        names.push(name);
    }
    for mut call in calls {
        let Some(first) = call.action.first() else { continue };
        let (group, _) = within[first.register() as usize];
        for access in &mut call.action {
            let (Access::Read(register, _) | Access::Write(register, _)) = access;
            *register = within[*register as usize].1;
        }
        apart[group].calls.push(call);
    }
    apart
}

/// For each register, the representative of its group: all registers that transactions connect have
/// the same one.
fn groups(count: usize, calls: &[Call<Vec<Access>>]) -> Vec<usize> {
    fn top(parents: &mut [usize], mut register: usize) -> usize {
        while parents[register] != register {
            parents[register] = parents[parents[register]];
            register = parents[register];
        }
        register
    }
    let mut parents: Vec<_> = (0..count).collect();
    for call in calls {
        for pair in call.action.windows(2) {
            let [one, other] = [0, 1].map(|at| top(&mut parents, pair[at].register() as usize));
            parents[one] = other;
        }
    }
    (0..count).map(|register| top(&mut parents, register)).collect()
}

/// The registers.
#[derive(Default)]
struct Accesses<'t>(Numbers<'t>);

impl<'t> Accesses<'t> {
    fn transaction(&mut self, event: &EdnEvent<'t>) -> Result<Vec<Access>, ParseError> {
        let expected = || event.expected("a :value like [[:read :x nil] [:write :y 2]]");
        let Edn::Sequence(accesses) = &event.value else { return Err(expected()) };
        let mut transaction = Vec::with_capacity(accesses.len());
        for access in accesses {
            let Edn::Sequence(access) = access else { return Err(expected()) };
            let [Edn::Keyword(f), register, value] = &access[..] else { return Err(expected()) };
            let register = self.0.number(register);
            transaction.push(match (*f, value) {
                ("read", Edn::Nil) => Access::Read(register, Some(NIL)),
                ("read", Edn::Number(found)) => Access::Read(register, Some(*found)),
                ("write", Edn::Number(value)) => Access::Write(register, *value),
                _ => return Err(expected()),
            });
        }
        Ok(transaction)
    }
}

impl<'t> Meaning<'t> for Accesses<'t> {
    type Action = Vec<Access>;

    fn asks(&mut self, event: &EdnEvent<'t>) -> Result<Vec<Access>, ParseError> {
        if event.f != "txn" {
            return Err(event.expected("an :f of :txn"));
        }
        let mut transaction = self.transaction(event)?;
        for access in &mut transaction {
            if let Access::Read(_, found) = access {
                *found = None;
            }
        }
        Ok(transaction)
    }

    fn found(&mut self, asked: &mut Vec<Access>, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        if event.value == Edn::Nil {
            return Ok(());
        }
        let done = self.transaction(event)?;
        let is_same = |(asked, done): (&Access, &Access)| match (asked, done) {
            (Access::Read(asked, _), Access::Read(done, _)) => asked == done,
            _ => asked == done,
        };
        if asked.len() != done.len() || !asked.iter().zip(&done).all(is_same) {
            return Err(
                event.expected("the :value of the invocation, with the results of its reads")
            );
        }
        *asked = done;
        Ok(())
    }
}
