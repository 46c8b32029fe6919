//! Minimises the sequence of events that leads to a violation.

use super::world::{Event, Model, World};

/// Removes successively smaller chunks of events while the path still leads to a violation, and returns the path and the violation.
/// The search tends to go deep first, so the paths that it finds are long.
pub fn shorten(model: &mut Model, start: &World, mut path: Vec<Event>) -> (Vec<Event>, String) {
    let (_, mut what) = follow(model, start, &path).expect("the way leads to a violation");
    let mut part = path.len();
    while part > 0 {
        let mut from = 0;
        while from < path.len() {
            let without: Vec<Event> = [&path[..from], &path[(from + part).min(path.len())..]].concat();
            match follow(model, start, &without) {
                Some((length, violated)) => {
                    path = without;
                    path.truncate(length);
                    what = violated;
                }
                None => from += part,
            }
        }
        part /= 2;
    }
    (path, what)
}

/// Replays events and returns how many led to a violation, with its description. `None` if an event is impossible or nothing is violated.
fn follow(model: &mut Model, start: &World, path: &[Event]) -> Option<(usize, String)> {
    let (mut world, mut next, mut possible) = (*start, World::default(), Vec::new());
    for (position, event) in path.iter().enumerate() {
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
