//! Machines that were first started alone: `alerts.md`.

use super::{
    jobs::Jobs,
    machine::{Machine, cluster},
    procedure::Procedure,
    with_machines,
};

const WARNS: &str = "trellis upgrade check 2>&1 | grep 'members_awaited.*has always been alone'";
const FAILS_CHECK: &str = "trellis upgrade check 2>&1 | grep separate_clusters";

#[test]
fn three_clusters_of_one_warn_and_are_joined_with_their_jobs() {
    let test = "trials::three_clusters_of_one_warn_and_are_joined_with_their_jobs";
    with_machines(test, || {
        let machines: [Machine; 3] = [1, 2, 3].map(|number| {
            let [machine] = cluster([number]);
            machine
        });
        let mut jobs = Jobs::default();
        for machine in &machines {
            jobs.put_each_state(machine, &machine.name());
            machine.stop();
            machine.configure(&machines.each_ref());
            machine.start();
            machine.repeat(WARNS);
            machine.repeat(FAILS_CHECK);
            machine.run("! trellis upgrade check");
        }

        let [first, others @ ..] = &machines;
        for machine in others {
            machine.run(Procedure::read("set-aside-a-lone-node").script());
            machine.configure_to_join(first);
            machine.run(Procedure::read("join-a-lone-node").script());
        }
        first.wait_for_voters(3);
        jobs.take_once(first);

        println!("# a cluster that was scaled to one has not always been alone");
        first.run("trellis scale --to 1");
        first.run("trellis upgrade check --wait 60");
        first.run(&format!("! {WARNS}"));
    });
}
