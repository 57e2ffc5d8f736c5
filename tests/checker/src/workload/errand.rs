use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::Step;
use crate::history::{Body, Call, Errands, Reply};

/// How long who waits waits, in seconds: past the time after which he looks again by himself.
const WAIT: Seconds = Seconds(6);

/// How long a job is a worker's.
const TTR: Seconds = Seconds(8);

/// Of all jobs here.
const PRIORITY: Priority = Priority(1);

/// What one client does all the time. In a busy workload workers hardly ever wait, keep no job for long, and
/// rarely know what they must find; these do.
#[derive(Clone, Debug)]
enum Role {
    /// Puts a job whenever there is none.
    Puts,
    /// Waits for one and deletes it.
    Waits,
    /// Puts one job into the first tube, and takes it and gives it back: it is there whenever he asks.
    Doubts,
    /// Keeps a job for a while.
    Keeps,
}

#[derive(Debug)]
pub(super) struct Errand {
    role: Role,
    tubes: Vec<TubeName>,
    random: StdRng,
    number: u32,
    puts: u64,
    held: Option<JobId>,
    /// What is done with a job before it is deleted.
    left: u32,
    next: Option<TubeName>,
    rests: bool,
}

impl Errand {
    /// How many play, if there are such tubes.
    pub(super) const CLIENTS: u32 = 12;

    pub(super) fn new(seed: u64, errands: &Errands, number: u32) -> Self {
        let (role, tubes) = match number {
            0 => (Role::Puts, &errands.waited),
            1 => (Role::Waits, &errands.waited),
            2 => (Role::Puts, &errands.moving),
            3 | 4 => (Role::Waits, &errands.moving),
            5 => (Role::Doubts, &errands.doubted[0]),
            8 => (Role::Doubts, &errands.doubted[1]),
            _ => (Role::Keeps, &errands.kept),
        };
        Self {
            role,
            tubes: tubes.clone(),
            random: StdRng::seed_from_u64(seed.wrapping_add(number.into())),
            number,
            puts: 0,
            held: None,
            left: 0,
            next: None,
            rests: false,
        }
    }

    pub(super) fn next(&mut self, last: Option<&Reply>) -> Step {
        match last {
            Some(Reply::Reserved { job, .. }) => {
                self.held = Some(*job);
                self.left = self.random.random_range(2..12);
            }
            Some(Reply::NotFound) => self.held = None,
            _ => {}
        }
        match self.role {
            Role::Puts => self.puts(last),
            Role::Waits => match self.held.take() {
                Some(job) => Step::Ask(Call::Delete { job }),
                None => self.reserve(WAIT),
            },
            Role::Doubts => self.doubts(last),
            Role::Keeps => self.keeps(last),
        }
    }

    pub(super) fn lost(&mut self) {
        (self.held, self.next) = (None, None);
    }

    fn puts(&mut self, last: Option<&Reply>) -> Step {
        let Some(tube) = self.next.take() else {
            self.next = Some(self.any_tube());
            return self.rest(300);
        };
        // However slow the machine is, there are moments without a job.
        match last {
            Some(Reply::TubeStats(seen)) if seen.ready + seen.reserved > 0 => self.puts(None),
            Some(Reply::TubeStats(_) | Reply::NotFound) => self.put(tube),
            _ => {
                self.next = Some(tube.clone());
                Step::Ask(Call::StatsTube { tube })
            }
        }
    }

    fn doubts(&mut self, last: Option<&Reply>) -> Step {
        if let Some(job) = self.held.take() {
            return Step::Ask(Call::Release {
                job,
                priority: PRIORITY,
                delay: Seconds(0),
            });
        }
        if self.puts == 0 || matches!(last, Some(Reply::TimedOut)) {
            return self.put(self.tubes[0].clone());
        }
        self.rests = !self.rests;
        match self.rests {
            true => self.rest(200),
            false => {
                let timeout = Seconds(self.random.random_range(0..=1));
                self.reserve(timeout)
            }
        }
    }

    fn keeps(&mut self, last: Option<&Reply>) -> Step {
        let Some(job) = self.held else {
            return match last {
                Some(Reply::Inserted { .. }) => self.reserve(Seconds(2)),
                _ => {
                    let tube = self.any_tube();
                    self.put(tube)
                }
            };
        };
        self.rests = !self.rests;
        if self.rests {
            return self.rest(800);
        }
        let Some(left) = self.left.checked_sub(1) else {
            self.held = None;
            return Step::Ask(Call::Delete { job });
        };
        self.left = left;
        Step::Ask(match left % 2 {
            0 => Call::Touch { job },
            // Whichever group answers: so his connection lives, and the job is his.
            _ => Call::Kick {
                tube: self.any_tube(),
                bound: 1,
            },
        })
    }

    fn any_tube(&mut self) -> TubeName {
        let at = self.random.random_range(0..self.tubes.len());
        self.tubes[at].clone()
    }

    fn rest(&mut self, most_ms: u32) -> Step {
        Step::Rest(self.random.random_range(0..=most_ms))
    }

    fn reserve(&self, timeout: Seconds) -> Step {
        Step::Ask(Call::Reserve {
            tubes: self.tubes.clone(),
            timeout: Some(timeout),
        })
    }

    fn put(&mut self, tube: TubeName) -> Step {
        self.puts += 1;
        Step::Ask(Call::Put {
            tube,
            priority: PRIORITY,
            delay: Seconds(0),
            ttr: TTR,
            body: Body::named(&format!("e{}-{}", self.number, self.puts), 20),
        })
    }
}
