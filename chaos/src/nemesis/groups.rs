//! What only several groups have.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_testkit::network::{Filter, Hook};

use super::{Broken, Incident, Nemesis};
use crate::arena::{Arena, MOVING, host, name, wait};

/// How long packets may take to run into a filter that is meant for them.
const MET_MAX: Duration = Duration::from_secs(8);

/// How long it is watched who talks with nodes of other groups.
const WATCHED: Duration = Duration::from_secs(1);

/// How often a tube moves.
const MOVES: usize = 6;

/// How long it may take until a tube is empty at the moment in which it is to move.
const MOVE_MAX: Duration = Duration::from_secs(60);

/// Lays a filter at each of `nodes` for whatever comes from `others`.
fn filters(
    arena: &Arena,
    nodes: &[usize],
    others: &[usize],
    what: &str,
    target: &str,
) -> Result<Vec<Filter>> {
    let faces = others.iter().flat_map(|other| arena.faces(*other));
    let rules = faces.map(|face| {
        let face = face.to_string();
        ["-s", &face, "-j", target].map(str::to_owned).into()
    });
    let rules: Vec<Vec<String>> = rules.collect();
    let lay = |node: &usize| Filter::lay(arena.network(), host(*node), Hook::Input, what, &rules);
    Ok(nodes.iter().map(lay).collect::<Result<_, _>>()?)
}

/// No packet gets from one group to another. Clients reach both.
#[derive(Debug, Default)]
pub(super) struct Cut {
    filters: Vec<Filter>,
}

impl Nemesis for Cut {
    fn begin(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<Broken> {
        let (own, others) = (arena.members().to_vec(), arena.others());
        self.filters = filters(arena, &own, &others, "groups", "DROP")?;
        self.filters
            .extend(filters(arena, &others, &own, "groups", "DROP")?);
        let met = wait(MET_MAX, "packets run into the filters", || {
            let mut met = 0;
            for filter in &self.filters {
                met += filter.met(arena.network())?;
            }
            if met < 10 {
                bail!("only {met} did");
            }
            Ok(met)
        })?;
        // No node of either is broken: each group goes on by itself.
        Ok(Broken::new([], format!("{met} packets dropped so far")))
    }

    fn end(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<()> {
        for filter in self.filters.drain(..) {
            filter.lift(arena.network())?;
        }
        Ok(())
    }

    fn hold(&self) -> Duration {
        // Past the time after which who waits for the other group is told so.
        Duration::from_secs(9)
    }
}

/// One group has no majority. What that delays in the other is for the checker (G9).
#[derive(Debug, Default)]
pub(super) struct Majority {
    victims: Vec<usize>,
}

impl Nemesis for Majority {
    fn begin(&mut self, arena: &mut Arena, random: &mut StdRng) -> Result<Broken> {
        let victims = [arena.leader()?, arena.follower(random)?];
        for victim in victims {
            arena.kill(victim)?;
            self.victims.push(victim);
        }
        let names = victims.map(name).join(" and ");
        Ok(Broken::new(victims, format!("{names} are gone")))
    }

    fn end(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<()> {
        for victim in self.victims.drain(..) {
            arena.start(victim)?;
        }
        Ok(())
    }

    fn hold(&self) -> Duration {
        Duration::from_secs(8)
    }
}

/// The node that hears most from other groups' nodes: it has sessions of their clients.
#[derive(Debug, Default)]
pub(super) struct Host {
    victim: Option<usize>,
}

impl Nemesis for Host {
    fn begin(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<Broken> {
        let (living, others) = (arena.living(), arena.others());
        let counters = filters(arena, &living, &others, "hosts", "RETURN")?;
        thread::sleep(WATCHED);
        let mut heard = Vec::new();
        for (node, counter) in living.into_iter().zip(counters) {
            heard.push((counter.met(arena.network())?, node));
            counter.lift(arena.network())?;
        }
        let (packets, victim) = heard.into_iter().max().context("no node lives")?;
        if packets < 10 {
            bail!("only {packets} packets came from the other group: it has no clients here");
        }
        arena.kill(victim)?;
        self.victim = Some(victim);
        let seen = format!(
            "{} is gone, which got {packets} packets a second from the other group",
            name(victim)
        );
        Ok(Broken::new([victim], seen))
    }

    fn end(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<()> {
        self.victim.take().map_or(Ok(()), |node| arena.start(node))
    }
}

/// The tube moves to and fro. It can whenever it has no job at that moment; else nothing changes.
#[derive(Debug)]
pub(super) struct Place;

impl Incident for Place {
    fn happen(&mut self, arena: &mut Arena, random: &mut StdRng) -> Result<Broken> {
        let living = arena.living();
        let mut refused = 0;
        for number in 0..MOVES {
            let until = Instant::now() + MOVE_MAX;
            loop {
                let asked = living[random.random_range(0..living.len())];
                // It begins in group 0.
                let why = match arena.place(asked, MOVING, (number + 1) % 2) {
                    Ok(None) => break,
                    Ok(Some(why)) => why,
                    Err(error) => format!("{error:#}"),
                };
                refused += 1;
                if Instant::now() > until {
                    bail!("{MOVING} can't be placed: {why}");
                }
                thread::sleep(Duration::from_millis(random.random_range(10..200)));
            }
            thread::sleep(Duration::from_millis(random.random_range(100..1_000)));
        }
        let seen = format!("{MOVING} moved {MOVES} times, and was refused {refused} times");
        Ok(Broken::new([], seen))
    }
}
