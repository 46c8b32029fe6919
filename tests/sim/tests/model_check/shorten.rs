//! Minimises the sequence of events that leads to a violation.

use super::world::{Event, Model, World};

/// Removes successively smaller chunks of events while the path still leads to a violation, and returns the path and the violation.
/// The search tends to go deep first, so the paths that it finds are long.
pub fn shorten(model: &mut Model, start: &World, mut way: Vec<Event>) -> (Vec<Event>, String) {
    let (_, mut what) = follow(model, start, &way).expect("the way leads to a violation");
    let mut part = way.len();
    while part > 0 {
        let mut from = 0;
        while from < way.len() {
            let without: Vec<Event> = [&way[..from], &way[(from + part).min(way.len())..]].concat();
            match follow(model, start, &without) {
                Some((length, violated)) => {
                    way = without;
                    way.truncate(length);
                    what = violated;
                }
                None => from += part,
            }
        }
        part /= 2;
    }
    (way, what)
}

/// Replays events and returns how many led to a violation, with its description. `None` if an event is impossible or nothing is violated.
fn follow(model: &mut Model, start: &World, way: &[Event]) -> Option<(usize, String)> {
    let (mut world, mut next, mut possible) = (*start, World::default(), Vec::new());
    for (position, event) in way.iter().enumerate() {
        model.events(&world, &mut possible);
        if !possible.contains(event) {
            return None;
        }
        match model.take(&world, *event, &mut next) {
            Ok(true) => world = next,
            Ok(false) => return None,
            Err(what) => return Some((position + 1, what)),
        }
    }
    None
}
