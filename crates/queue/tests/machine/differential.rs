//! The differential test: on any random log, the state machine and the reference model must emit
//! the same events and answer queries alike.

use proptest::prelude::*;
use trellis_queue::Machine;
use trellis_types::{JobId, NodeId};

use crate::{
    random::{self, EntryBuilder},
    reference_model::ReferenceModel,
};

proptest! {
    #[test]
    fn the_machine_matches_the_reference_model(
        level in random::level(),
        log in random::log(1..80),
    ) {
        let (mut machine, mut model) = (Machine::new(), ReferenceModel::new());
        let mut builder = EntryBuilder::default();
        for entry in [random::open_incarnations(), random::raise_level(level)] {
            machine.apply(&entry);
            model.apply(&entry);
        }
        for template in &log {
            let entry = builder.build(template, &machine);
            let events = machine.apply(&entry).events;
            prop_assert_eq!(events, model.apply(&entry), "after {:?}", entry);
            prop_assert_eq!(machine.check(), Ok(()), "after {:?}", entry);
            compare(&machine, &model)?;
        }
    }
}

fn compare(machine: &Machine, model: &ReferenceModel) -> Result<(), TestCaseError> {
    prop_assert_eq!(machine.now(), model.now);
    prop_assert_eq!(machine.next_due(), model.next_due());
    prop_assert_eq!(machine.server(), model.server());
    prop_assert_eq!(machine.tubes().cloned().collect::<Vec<_>>(), model.tubes());
    prop_assert_eq!(
        machine.incarnations().collect::<Vec<_>>(),
        model.incarnations()
    );
    // The time of a query may be later than that of the last entry.
    let now = machine.now().after_ms(700);
    for id in 0..=model.jobs_put + 1 {
        prop_assert_eq!(machine.job(JobId(id), now), model.job(JobId(id), now));
    }
    for tube in random::tubes() {
        prop_assert_eq!(machine.tube(&tube, now), model.tube(&tube, now));
        prop_assert_eq!(machine.peek_ready(&tube), model.first_ready(&tube));
        prop_assert_eq!(machine.peek_delayed(&tube), model.first_delayed(&tube));
        prop_assert_eq!(machine.peek_buried(&tube), model.first_buried(&tube));
        let watched = std::slice::from_ref(&tube);
        prop_assert_eq!(machine.would_reserve(watched), model.would_reserve(watched));
        for view in machine.incarnations() {
            let Some(incarnation) = view.open else {
                continue;
            };
            prop_assert_eq!(
                machine.has_reference(incarnation, &tube),
                model.has_reference(incarnation, &tube)
            );
        }
    }
    for session in random::sessions(machine) {
        prop_assert_eq!(
            machine.has_reservations(session),
            model.has_reservations(session)
        );
        prop_assert_eq!(machine.is_waiting(session), model.is_waiting(session));
    }
    for node in [1, 2, 3, 9].map(NodeId) {
        prop_assert_eq!(machine.is_retired(node), model.is_retired(node));
    }
    Ok(())
}
