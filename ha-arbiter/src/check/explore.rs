//! The search: visits every state once, in the order of the distance from the start.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};

use super::world::{Bounds, Event, World};

/// The result of a search.
#[derive(Debug)]
pub(crate) struct SearchResult {
    pub(crate) states: usize,
    /// The maximum number of events between the start and a state.
    pub(crate) depth: u32,
    /// The violated property, and the shortest way to it.
    pub(crate) wrong: Option<(&'static str, Vec<Event>)>,
}

/// Hashes whole words. States are identified by 64 bits: among ten million, two are confused with a probability of 3 in
/// a million.
#[derive(Default)]
struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value.into());
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        let product =
            u128::from(self.0 ^ value ^ 0x9e37_79b9_7f4a_7c15) * 0xa076_1d64_78bd_642f_u128;
        self.0 = (product as u64 ^ (product >> 64) as u64).wrapping_add(self.0.rotate_left(23));
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn write_isize(&mut self, value: isize) {
        self.write_u64(value as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// For keys that are already hashed.
#[derive(Default)]
struct AsIs(u64);

impl Hasher for AsIs {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only numbers are kept");
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

fn name<const N: usize>(world: &World<N>) -> u64 {
    let mut mixer = Mixer::default();
    world.hash(&mut mixer);
    mixer.finish()
}

/// The known states, by their hashes.
type Known = HashSet<u64, BuildHasherDefault<AsIs>>;

/// How a state was reached: its predecessor, and its number among the successors of that one.
type Step = (u32, u16);

/// Searches for a forbidden state.
pub(crate) fn safe<const N: usize>(bounds: &Bounds) -> SearchResult {
    let start = World::<N>::start(bounds);
    let mut known = Known::default();
    known.insert(name(&start));
    let mut from: Vec<Step> = vec![(0, 0)];
    let mut queue = VecDeque::from([(0, 0, start)]);
    let mut depth = 0;
    while let Some((at, far, world)) = queue.pop_front() {
        depth = far;
        if far == bounds.events {
            break;
        }
        let (mut nth, mut wrong) = (0, None);
        world.next(bounds, |_, next| {
            if wrong.is_none() && known.insert(name(&next)) {
                wrong = next.wrong(bounds);
                queue.push_back((from.len() as u32, far + 1, next));
                from.push((at, nth));
            }
            nth += 1;
        });
        if let Some(wrong) = wrong {
            let (events, _) = way::<N>(bounds, &from, from.len() - 1);
            return SearchResult {
                states: from.len(),
                depth: depth + 1,
                wrong: Some((wrong, events)),
            };
        }
    }
    SearchResult {
        states: from.len(),
        depth,
        wrong: None,
    }
}

/// The events on the way to a state, and the state.
fn way<const N: usize>(bounds: &Bounds, from: &[Step], to: usize) -> (Vec<Event>, World<N>) {
    follow(bounds, World::start(bounds), from, to, 0)
}

/// The same from the state `start`, which is the `first`.
fn follow<const N: usize>(
    bounds: &Bounds,
    start: World<N>,
    from: &[Step],
    to: usize,
    first: usize,
) -> (Vec<Event>, World<N>) {
    let (mut steps, mut at) = (Vec::new(), to);
    while at != first {
        steps.push(from[at].1);
        at = from[at].0 as usize;
    }
    let (mut world, mut events) = (start, Vec::new());
    for step in steps.into_iter().rev() {
        let (mut nth, mut taken) = (0, None);
        world.next(bounds, |event, next| {
            if nth == step {
                taken = Some((event, next));
            }
            nth += 1;
        });
        let (event, next) = taken.expect("it was seen before");
        events.push(event);
        world = next;
    }
    (events, world)
}

/// Searches for a state from which no node can start to serve, although enough has returned and there are no more
/// faults.
///
/// "Serves in the end" means that a node can serve from every later state, if each step that stays possible is taken at
/// some time.
pub(crate) fn live<const N: usize>(bounds: &Bounds) -> SearchResult {
    let start = World::<N>::start(bounds);
    let mut known = Known::default();
    known.insert(name(&start));
    let mut from: Vec<Step> = vec![(0, 0)];
    let mut queue = VecDeque::from([(0, 0, start)]);
    let mut calm = Calm::default();
    let mut depth = 0;
    while let Some((at, far, world)) = queue.pop_front() {
        depth = far;
        if far == bounds.events {
            break;
        }
        let mut nth = 0;
        world.healed(bounds, |healed| {
            calm.enter(HEALED | at, nth, healed);
            nth += 1;
        });
        calm.go_on(bounds);
        let mut nth = 0;
        world.next(bounds, |_, next| {
            if known.insert(name(&next)) {
                queue.push_back((from.len() as u32, far + 1, next));
                from.push((at, nth));
            }
            nth += 1;
        });
    }
    let wrong = calm.stuck().map(|stuck| {
        let mut first = stuck;
        while calm.from[first].0 & HEALED == 0 {
            first = calm.from[first].0 as usize;
        }
        let (at, nth) = calm.from[first];
        let (mut events, broken) = way::<N>(bounds, &from, (at & !HEALED) as usize);
        let mut healed = Vec::new();
        broken.healed(bounds, |world| healed.push(world));
        events.push(("enough is back", nth as u8, 0));
        let start = healed.swap_remove(usize::from(nth));
        let (then, _) = follow(bounds, start, &calm.from, stuck, first);
        events.extend(then);
        ("nobody gets to serve again", events)
    });
    SearchResult {
        states: known.len() + calm.from.len(),
        depth,
        wrong,
    }
}

/// Marks a state of the first search in the second one.
const HEALED: u32 = 1 << 31;

/// The worlds without further faults.
struct Calm<const N: usize> {
    numbers: HashMap<u64, u32, BuildHasherDefault<AsIs>>,
    from: Vec<Step>,
    /// The steps, as pairs of states.
    steps: Vec<(u32, u32)>,
    serves: Vec<bool>,
    queue: VecDeque<(u32, World<N>)>,
}

impl<const N: usize> Default for Calm<N> {
    fn default() -> Self {
        Calm {
            numbers: HashMap::default(),
            from: Vec::new(),
            steps: Vec::new(),
            serves: Vec::new(),
            queue: VecDeque::new(),
        }
    }
}

impl<const N: usize> Calm<N> {
    fn enter(&mut self, from: u32, nth: u16, world: World<N>) {
        let next = self.from.len() as u32;
        let number = *self.numbers.entry(name(&world)).or_insert(next);
        if from & HEALED == 0 {
            self.steps.push((from, number));
        }
        if number == next {
            self.from.push((from, nth));
            self.serves.push(world.serves());
            self.queue.push_back((number, world));
        }
    }

    fn go_on(&mut self, bounds: &Bounds) {
        while let Some((at, world)) = self.queue.pop_front() {
            let mut nth = 0;
            world.next(bounds, |_, next| {
                self.enter(at, nth, next);
                nth += 1;
            });
        }
    }

    /// A state from which no serving state can be reached.
    fn stuck(&self) -> Option<usize> {
        let mut before = vec![Vec::new(); self.from.len()];
        for &(from, to) in &self.steps {
            before[to as usize].push(from);
        }
        let mut can = self.serves.clone();
        let mut queue: Vec<u32> = (0..can.len() as u32)
            .filter(|&at| can[at as usize])
            .collect();
        while let Some(at) = queue.pop() {
            for &from in &before[at as usize] {
                if !std::mem::replace(&mut can[from as usize], true) {
                    queue.push(from);
                }
            }
        }
        can.iter().position(|can| !can)
    }
}
