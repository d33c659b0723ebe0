//! The breadth-first searches of the model check, which visit every state once.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};

use super::world::{Bounds, Event, World};

/// The result of a search.
#[derive(Debug)]
pub(crate) struct SearchResult {
    pub(crate) state_count: usize,
    /// The maximum number of events between the start and a state.
    pub(crate) depth: u32,
    /// The violated property, and the shortest sequence of events that violates it.
    pub(crate) violation: Option<(&'static str, Vec<Event>)>,
}

/// Hashes a state in 64-bit words. The search identifies a state by this 64-bit hash alone: among
/// ten million states, the probability of a collision is 3 in a million.
#[derive(Default)]
struct StateHasher(u64);

impl Hasher for StateHasher {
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

/// Passes a `u64` through unchanged, for keys that are already state hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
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

fn state_hash<const N: usize>(world: &World<N>) -> u64 {
    let mut hasher = StateHasher::default();
    world.hash(&mut hasher);
    hasher.finish()
}

/// The known states, by their hashes.
type VisitedStates = HashSet<u64, BuildHasherDefault<IdentityHasher>>;

/// How a state was first reached: the index of its predecessor, and its position among that
/// predecessor's successors.
type StateOrigin = (u32, u16);

/// Searches for a state that violates a safety property.
pub(crate) fn check_safety<const N: usize>(bounds: &Bounds) -> SearchResult {
    let initial_state = World::<N>::start(bounds);
    let mut visited_states = VisitedStates::default();
    visited_states.insert(state_hash(&initial_state));
    let mut origins: Vec<StateOrigin> = vec![(0, 0)];
    let mut queue = VecDeque::from([(0, 0, initial_state)]);
    let mut depth = 0;
    while let Some((state_index, distance, world)) = queue.pop_front() {
        depth = distance;
        if distance == bounds.max_events {
            break;
        }
        let (mut successor_index, mut violation) = (0, None);
        world.for_each_successor(bounds, |_, successor| {
            if violation.is_none() && visited_states.insert(state_hash(&successor)) {
                violation = successor.violation(bounds);
                queue.push_back((origins.len() as u32, distance + 1, successor));
                origins.push((state_index, successor_index));
            }
            successor_index += 1;
        });
        if let Some(violation) = violation {
            let (events, _) = path_from_start::<N>(bounds, &origins, origins.len() - 1);
            return SearchResult {
                state_count: origins.len(),
                depth: depth + 1,
                violation: Some((violation, events)),
            };
        }
    }
    SearchResult {
        state_count: origins.len(),
        depth,
        violation: None,
    }
}

/// Returns the events that lead from the initial state to the state with index `target_index`, and
/// that state.
fn path_from_start<const N: usize>(
    bounds: &Bounds,
    origins: &[StateOrigin],
    target_index: usize,
) -> (Vec<Event>, World<N>) {
    replay_path(bounds, World::start(bounds), origins, target_index, 0)
}

/// Replays the events from `start`, whose index is `start_index`, to the state with index
/// `target_index`. Returns the events and the final state.
fn replay_path<const N: usize>(
    bounds: &Bounds,
    start: World<N>,
    origins: &[StateOrigin],
    target_index: usize,
    start_index: usize,
) -> (Vec<Event>, World<N>) {
    let (mut steps, mut state_index) = (Vec::new(), target_index);
    while state_index != start_index {
        steps.push(origins[state_index].1);
        state_index = origins[state_index].0 as usize;
    }
    let (mut world, mut events) = (start, Vec::new());
    for step in steps.into_iter().rev() {
        let (mut successor_index, mut taken_transition) = (0, None);
        world.for_each_successor(bounds, |event, next| {
            if successor_index == step {
                taken_transition = Some((event, next));
            }
            successor_index += 1;
        });
        let (event, next) = taken_transition.expect("it was seen before");
        events.push(event);
        world = next;
    }
    (events, world)
}

/// Searches for a state from which no node can start to serve, although enough nodes have returned
/// and there are no more faults.
///
/// Recovery requires that a serving state stays reachable from every later state. A node then
/// serves eventually, provided that each step that stays possible is taken at some time.
pub(crate) fn check_recovery<const N: usize>(bounds: &Bounds) -> SearchResult {
    let initial_state = World::<N>::start(bounds);
    let mut visited_states = VisitedStates::default();
    visited_states.insert(state_hash(&initial_state));
    let mut origins: Vec<StateOrigin> = vec![(0, 0)];
    let mut queue = VecDeque::from([(0, 0, initial_state)]);
    let mut recovery_graph = RecoveryGraph::default();
    let mut depth = 0;
    while let Some((state_index, distance, world)) = queue.pop_front() {
        depth = distance;
        if distance == bounds.max_events {
            break;
        }
        let mut start_state_index = 0;
        world.for_each_recovery_start_state(bounds, |start_state| {
            recovery_graph.add_state(
                FAULT_SEARCH_INDEX_FLAG | state_index,
                start_state_index,
                start_state,
            );
            start_state_index += 1;
        });
        recovery_graph.expand_queued_states(bounds);
        let mut successor_index = 0;
        world.for_each_successor(bounds, |_, successor| {
            if visited_states.insert(state_hash(&successor)) {
                queue.push_back((origins.len() as u32, distance + 1, successor));
                origins.push((state_index, successor_index));
            }
            successor_index += 1;
        });
    }
    let violation = recovery_graph.find_stuck_state().map(|stuck_index| {
        let mut recovery_start_index = stuck_index;
        while recovery_graph.origins[recovery_start_index].0 & FAULT_SEARCH_INDEX_FLAG == 0 {
            recovery_start_index = recovery_graph.origins[recovery_start_index].0 as usize;
        }
        let (state_index, start_state_index) = recovery_graph.origins[recovery_start_index];
        let (mut events, faulty_world) = path_from_start::<N>(
            bounds,
            &origins,
            (state_index & !FAULT_SEARCH_INDEX_FLAG) as usize,
        );
        let mut start_states = Vec::new();
        faulty_world.for_each_recovery_start_state(bounds, |world| start_states.push(world));
        events.push(("enough is back", start_state_index as u8, 0));
        let start_state = start_states.swap_remove(usize::from(start_state_index));
        let (recovery_events, _) = replay_path(
            bounds,
            start_state,
            &recovery_graph.origins,
            stuck_index,
            recovery_start_index,
        );
        events.extend(recovery_events);
        ("nobody gets to serve again", events)
    });
    SearchResult {
        state_count: visited_states.len() + recovery_graph.origins.len(),
        depth,
        violation,
    }
}

/// Set in a predecessor index of the recovery graph if the index refers to a state of the first
/// search, which includes faults.
const FAULT_SEARCH_INDEX_FLAG: u32 = 1 << 31;

/// The graph of the states that can be reached once faults have stopped.
struct RecoveryGraph<const N: usize> {
    index_by_hash: HashMap<u64, u32, BuildHasherDefault<IdentityHasher>>,
    origins: Vec<StateOrigin>,
    /// The transitions, as pairs of state indexes.
    edges: Vec<(u32, u32)>,
    is_serving_by_state: Vec<bool>,
    queue: VecDeque<(u32, World<N>)>,
}

impl<const N: usize> Default for RecoveryGraph<N> {
    fn default() -> Self {
        RecoveryGraph {
            index_by_hash: HashMap::default(),
            origins: Vec::new(),
            edges: Vec::new(),
            is_serving_by_state: Vec::new(),
            queue: VecDeque::new(),
        }
    }
}

impl<const N: usize> RecoveryGraph<N> {
    fn add_state(&mut self, predecessor_index: u32, successor_index: u16, world: World<N>) {
        let next_free_index = self.origins.len() as u32;
        let state_index = *self
            .index_by_hash
            .entry(state_hash(&world))
            .or_insert(next_free_index);
        if predecessor_index & FAULT_SEARCH_INDEX_FLAG == 0 {
            self.edges.push((predecessor_index, state_index));
        }
        if state_index == next_free_index {
            self.origins.push((predecessor_index, successor_index));
            self.is_serving_by_state.push(world.has_serving_owner());
            self.queue.push_back((state_index, world));
        }
    }

    fn expand_queued_states(&mut self, bounds: &Bounds) {
        while let Some((state_index, world)) = self.queue.pop_front() {
            let mut successor_index = 0;
            world.for_each_successor(bounds, |_, successor| {
                self.add_state(state_index, successor_index, successor);
                successor_index += 1;
            });
        }
    }

    /// Returns the index of a state from which no serving state can be reached, if there is one.
    fn find_stuck_state(&self) -> Option<usize> {
        let mut predecessors = vec![Vec::new(); self.origins.len()];
        for &(from, to) in &self.edges {
            predecessors[to as usize].push(from);
        }
        let mut can_recover = self.is_serving_by_state.clone();
        let mut queue: Vec<u32> = (0..can_recover.len() as u32)
            .filter(|&state_index| can_recover[state_index as usize])
            .collect();
        while let Some(state_index) = queue.pop() {
            for &from in &predecessors[state_index as usize] {
                if !std::mem::replace(&mut can_recover[from as usize], true) {
                    queue.push(from);
                }
            }
        }
        can_recover.iter().position(|can_recover| !can_recover)
    }
}
