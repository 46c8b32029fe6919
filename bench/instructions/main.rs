//! Runs one benchmark case for a given number of iterations. `bench/scripts/instructions` runs each case under valgrind with two iteration counts and
//! takes the difference in instructions, which excludes the setup.
//!
//! ```text
//! target/release/instructions CASE N        runs a case; without arguments, lists the cases and their iteration counts
//! ```

use raftkv_instructions::CASES;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    match words.as_slice() {
        [] => CASES.iter().for_each(|case| println!("{} {} {}", case.name, case.times[0], case.times[1])),
        [name, times] => {
            let case = CASES.iter().find(|case| case.name == name).expect("a case of that name");
            (case.ready)()(times.parse().expect("a number"));
        }
        _ => panic!("a case and a number, or nothing"),
    }
}
