//! Replacing, removing and cloning nodes: `maintenance.md` and `troubleshooting.md`.

use super::{
    jobs::Jobs,
    machine::{Machine, cluster},
    procedure::Procedure,
    with_machines,
};

#[test]
fn a_node_is_replaced_and_removed() {
    with_machines("members::a_node_is_replaced_and_removed", || {
        let [first, second, third] = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        jobs.put_each_state(&third, "mail");
        third.lose_disk();
        jobs.put_each_state(&first, "mail");
        let replace = Procedure::read("replace-a-dead-node");
        for step in ["install -d", "systemctl start", "trellis health"] {
            third.run(&replace.command(step));
        }
        let row = "grep -E '^trellis-2 .* true +(true|false) +true'";
        third.repeat(&format!("{} | {row}", replace.command("member list")));
        third.wait_for_voters(3);
        jobs.assert_kept(&third);

        let fourth = Machine::new(4);
        fourth.configure_to_join(&first);
        fourth.start();
        first.add_member(&fourth);
        fourth.wait_for_voters(4);
        let steps = Procedure::read("remove-a-node")
            .with("NAME", &second.name())
            .with("N", "1");
        first.run(&steps.command("member remove"));
        first.run_refused(&steps.command("member remove"), &second.name());
        jobs.assert_kept(&fourth);
        first.run(&steps.command("trellis scale"));
        first.run(&steps.command("trellis scale"));
        first.wait_for_voters(1);
        jobs.take_once(&first);
    });
}

#[test]
fn a_clone_leaves_the_original_alone() {
    with_machines("members::a_clone_leaves_the_original_alone", || {
        let originals = cluster([1, 2, 3]);
        let mut jobs = Jobs::default();
        jobs.put_each_state(&originals[0], "mail");
        originals.iter().for_each(Machine::stop);

        let steps = Procedure::read("clone-a-cluster").with("DIR", "/var/lib/trellis/node");
        let mut unbind = steps.command("member unbind");
        originals[0].run_refused(&unbind, "--force");
        let copies = [4, 5, 6].map(Machine::new);
        for (index, (copy, original)) in copies.iter().zip(&originals).enumerate() {
            copy.fetch(original, "/var/lib/trellis", "/var/lib/trellis");
            let output = copy.run(&unbind);
            if index == 0 {
                let mut words = output.split([' ', '`', '\n', ';']);
                let flag = words.find(|word| word.starts_with("--new-cluster="));
                unbind = unbind.replace("--new-cluster", flag.expect("the new cluster's ID"));
            }
            // The copies keep the names of their originals.
            copy.configure(&copies.each_ref());
            let names = "s/trellis-3/trellis-0/; s/trellis-4/trellis-1/; s/trellis-5/trellis-2/";
            copy.run(&format!("sed -i '{names}' /etc/trellis/trellis.toml"));
        }
        originals.iter().chain(&copies).for_each(Machine::start);
        copies[0].wait_for_voters(3);
        jobs.take_once(&copies[1]);
        jobs.take_once(&originals[1]);
    });
}

#[test]
fn a_split_brain_ends_with_the_jobs_of_both_sides() {
    with_machines(
        "members::a_split_brain_ends_with_the_jobs_of_both_sides",
        || {
            let [kept] = cluster([1]);
            let mut jobs = Jobs::default();
            jobs.put_each_state(&kept, "mail");
            kept.run("trellis backup save jobs.trellis && chown trellis jobs.trellis");
            let other = Machine::new(2);
            other.configure(&[&other]);
            other.fetch(&kept, "/srv/jobs.trellis", "jobs.trellis");
            other.run("install -d -o trellis /var/lib/trellis");
            other.run(&Procedure::read("restore-a-cluster").command("trellis restore"));
            other.start();
            jobs.put_each_state(&kept, "mail");
            jobs.put_each_state(&other, "ledger");

            let steps = Procedure::read("end-a-split-brain").with("DIR", "/var/lib/trellis/node");
            other.run(&steps.command("backup save"));
            other.stop();
            other.run(&steps.command("trellis rebuild"));
            other.configure_to_join(&kept);
            other.start();
            kept.add_member(&other);
            other.wait_for_voters(2);
            println!("# a second backup does not replace the only copy");
            other.run_refused(&steps.command("backup save"), "exists");
            other.run("trellis import --backup other.trellis --tube ledger --to 10.0.0.1:11300 --progress other.txt");
            jobs.take_once(&kept);
        },
    );
}
