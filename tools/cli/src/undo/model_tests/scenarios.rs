//! Undos in chosen histories of the model's world, which random histories reach rarely or never.

use base::exit_code;
use protocol::timeline::RevisionAt;
use protocol::transaction::Ttl;

use super::*;
use crate::history::point::Skew;
use crate::undo;

#[test]
fn a_revision_keeps_its_own_time_after_the_clock_was_set_back_c153() {
    let mut world = World::new(1);
    let written = START_MS / 1_000;
    let set_back = written - 3_600;
    world.log_clock(set_back * 1_000);
    let revision = world.revision();
    let found = world.revision_at(set_back + 5).expect("an answer");
    assert_eq!(found, RevisionAt::Found { revision, time: written });
}

#[test]
fn an_undo_refuses_only_a_time_on_whose_revision_the_clocks_disagree_c153() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut findings = Findings::default();
    // The time lies 96 seconds after the last good write, and 104 seconds before the mistake.
    for (ahead_ms, is_refused) in [(-110_000, true), (-90_000, false), (90_000, false), (110_000, true)] {
        let mut world = World::new(1);
        let good = world.revision();
        world.pass(200_000);
        world.delete_namespace();
        world.skew = Some(Skew { ahead_ms });
        let plan = format!("--plan={}", dir.path().join("plan").display());
        let to = format!("--to=@{}", START_MS / 1_000 + 96);
        let line = Line::parse_from(["undo", &plan, &to, "--key", NAMESPACE]);
        let result = undo::undo(&mut world, &mut Transcript::default(), &line.arguments, open_backup);
        let expected = if is_refused { Err("AMBIGUOUS_TIME".to_owned()) } else { Ok(0) };
        assert_eq!(result.map_err(|report| report.name), expected, "{ahead_ms}");
        assert_eq!(world.keys().contains_key(NAMESPACE), !is_refused, "{ahead_ms}");

        let (plans, typed) = Default::default();
        let mut model = Model { world, dir: dir.path(), plans, typed, findings: &mut findings, seed: 1 };
        let by_revision = Typed { form: Form::To(good), scope: Scope::Key(NAMESPACE), is_leased: false };
        assert_eq!(model.undo(&by_revision, None).exit, Some(0));
    }
}

#[test]
fn a_hidden_key_that_changes_after_the_plan_is_no_success_c154() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut findings = Findings::default();
    let mut world = World::new(1);
    let good = world.revision();
    world.put("app/1", "a mistake", Ttl::Forever);
    world.user = ANN;
    let mut model =
        Model { world, dir: dir.path(), plans: BTreeMap::new(), typed: Vec::new(), findings: &mut findings, seed: 1 };
    let typed = Typed { form: Form::To(good), scope: Scope::All, is_leased: false };
    for requests in 1.. {
        model.world.requests_left = requests;
        assert_eq!(model.undo(&typed, None).exit, None, "it is killed before it ends");
        if model.plan_file(&typed).exists() {
            break;
        }
    }
    model.world.requests_left = u64::MAX;
    model.world.put("other/1", "later work", Ttl::Forever);
    let run = model.undo(&typed, None);
    assert!(run.exit == Some(exit_code::CONFLICT) && run.said.contains("may not read"), "{}", run.said);
}

#[test]
fn a_compaction_at_any_moment_of_an_undo_hides_no_removed_object_c154() {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let mut findings = Findings::default();
    for requests in 1.. {
        let mut world = World::new(1);
        world.delete_namespace();
        let compacts_at = u64::MAX - requests;
        world.compacts_at = Some(compacts_at);
        let (plans, typed) = Default::default();
        let mut model = Model { world, dir: dir.path(), plans, typed, findings: &mut findings, seed: requests };
        let run = model.undo(&Typed { form: Form::Deletion, scope: Scope::Namespace, is_leased: false }, None);
        assert!(run.exit.is_none() || model.world.keys().contains_key(NAMESPACE), "{requests}: {}", run.said);
        if model.world.requests_left > compacts_at {
            assert!(run.exit.is_some(), "nothing was compacted: {}", run.said);
            break;
        }
    }
    assert!(findings.broken.is_empty(), "{:#?}", findings.broken);
}

/// Plans each form of undo for a deleted namespace with this many claims, and returns the round trips of each.
fn round_trips_of_plans(count: usize) -> [u64; 4] {
    let dir = tempfile::tempdir().expect("a directory");
    let claims: Vec<String> = (0..count).map(|number| format!("{CLAIM}-{number}")).collect();
    let mut world = World::new(1);
    world.mark_namespace_with(&claims);
    let marked = world.revision();
    for key in claims.iter().map(String::as_str).chain([NAMESPACE]) {
        world.remove(key);
    }
    let removals = Form::Revisions(vec![marked.next()..=world.revision()]);
    let mut findings = Findings::default();
    let (plans, typed) = Default::default();
    let mut model = Model { world, dir: dir.path(), plans, typed, findings: &mut findings, seed: 1 };
    // The revisions in the model's backups are older than any object, so no value before a mark is found.
    let backup = (model.save_backup(marked), "skip   ");
    let forms = [(Form::Deletion, "restore"), (Form::To(marked), "restore"), (removals, "restore"), backup];
    forms.map(|(form, action)| {
        model.world.round_trips = 0;
        let run = model.undo(&Typed { form, scope: Scope::Namespace, is_leased: false }, Some("--dry-run"));
        assert_eq!(run.said.matches(&format!("{action}  {CLAIM}-")).count(), count, "{}", run.said);
        model.world.round_trips
    })
}

#[test]
fn the_objects_of_a_page_share_their_round_trips_c155() {
    assert_eq!(round_trips_of_plans(40), round_trips_of_plans(2));
}

#[test]
fn owners_return_first_in_whatever_order_a_round_takes_effect_c155() {
    let dir = tempfile::tempdir().expect("a directory");
    let claims: Vec<String> = (0..4).map(|number| format!("{CLAIM}-{number}")).collect();
    let mut world = World::new(1);
    world.put_chain_of_owners(&claims);
    let good = world.revision();
    for claim in &claims {
        world.remove(claim);
    }
    world.reverses = true;
    let plan = format!("--plan={}", dir.path().join("plan").display());
    let line = Line::parse_from(["undo", &plan, &format!("--to={good}"), "--namespace=shop"]);
    let result = undo::undo(&mut world, &mut Transcript::default(), &line.arguments, open_backup);
    assert_eq!(result.map_err(|report| report.name), Ok(0));
    let revisions: Vec<Index> = claims.iter().map(|claim| world.keys()[claim].revision).collect();
    assert!(revisions.windows(2).all(|pair| pair[0] < pair[1]), "{revisions:?}");
}

/// Runs an undo to its end, and returns the exit code and the output.
fn undo_with(world: &mut World, words: &str) -> (u8, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let plan = format!("--plan={}", dir.path().join("plan").display());
    let line = Line::parse_from(["undo", &plan].into_iter().chain(words.split(' ')));
    let mut transcript = Transcript::default();
    let result = undo::undo(world, &mut transcript, &line.arguments, open_backup);
    (result.map_err(|report| report.what).expect("it ends"), transcript.0)
}

#[test]
fn a_missing_namespace_returns_last_and_each_generation_is_seen_before_the_next_c155() {
    let keys: Vec<String> = (0..4).map(|number| format!("{CLAIM}-{number}")).chain([NAMESPACE.to_owned()]).collect();
    let mut world = World::new(1);
    world.put_chain_of_owners(&keys[..4]);
    world.mark_namespace_with(&[]);
    for key in &keys {
        world.remove(key);
    }
    assert_eq!(undo_with(&mut world, "--namespace=shop").0, 0);
    // The first object has an owner too, outside the plan. The last wait is that of the final check.
    let revisions: Vec<Index> = keys.iter().map(|key| world.keys()[key].revision).collect();
    assert_eq!(world.waits, revisions);
}

#[test]
fn the_objects_that_a_missing_namespace_owns_follow_it_without_a_pause_c155() {
    let claims = (0..3).map(|number| format!("{CLAIM}-{number}"));
    let keys: Vec<String> = [NAMESPACE.to_owned()].into_iter().chain(claims).collect();
    let mut world = World::new(1);
    world.put_chain_of_owners(&keys);
    world.mark_namespace_with(&[]);
    for key in keys.iter().rev() {
        world.remove(key);
    }
    assert_eq!(undo_with(&mut world, "--namespace=shop").0, 0);
    let revisions: Vec<Index> = keys.iter().map(|key| world.keys()[key].revision).collect();
    assert!(revisions.is_sorted(), "{revisions:?}");
    assert_eq!(world.waits, [world.revision()]);
}

#[test]
fn a_deletion_that_goes_on_beside_any_form_of_undo_is_no_success_c155() {
    let claims = [format!("{CLAIM}-0")];
    let newer = [format!("{CLAIM}-1")];
    // Each form comes with an object that it is about. Only the namespace and the newer claim are in the plan.
    let forms = [
        ("--namespace=shop", &*claims[0]),
        ("--namespace=shop --to=GOOD", &*claims[0]),
        ("--prefix=/registry/ --to=GOOD", &*claims[0]),
        ("MARK", NAMESPACE),
    ];
    for (form, doomed) in forms {
        for goes_on in [false, true] {
            let mut world = World::new(1);
            world.put_chain_of_owners(&claims);
            let words = form.replace("GOOD", &world.revision().to_string());
            world.put_chain_of_owners(&newer);
            world.mark_namespace_with(&[]);
            let words = words.replace("MARK", &world.revision().to_string());
            world.doomed = goes_on.then(|| doomed.to_owned());
            let (exit, said) = undo_with(&mut world, &words);
            assert_eq!(exit, if goes_on { 4 } else { 0 }, "{form}: {said}");
            assert!(said.contains("is still being deleted"), "{form}: {said}");
            assert_eq!(said.contains(&format!("{doomed}  (deleted during the undo")), goes_on, "{form}: {said}");
        }
    }
}

#[test]
fn an_object_is_no_success_in_a_terminating_container_and_a_missing_one_is_named_c155() {
    let definition = "/registry/apiextensions.k8s.io/customresourcedefinitions/carts.example.com";
    // These have no container, although their paths look so.
    let others = ["/registry/apiregistration.k8s.io/apiservices/v1", "/registry/nested/roles/a", "/app/b/c/d"];
    let objects = [&others[..], &["/registry/example.com/carts/shop/one"]].concat();
    for container in [NAMESPACE, definition] {
        for state in ["active", "terminating", "missing"] {
            let mut world = World::new(1);
            world.put_object("/registry/namespaces/kube-system", "Namespace");
            world.put_object("/registry/nested/namespaces/kube-system", "Namespace");
            world.put_object(definition, "CustomResourceDefinition");
            for object in &objects {
                world.put_object(object, "Cart");
            }
            let first = world.revision().next();
            for object in &objects {
                world.remove(object);
            }
            let removals = format!("{first}..{}", world.revision());
            match state {
                "terminating" => world.mark(container),
                "missing" => world.remove(container),
                _ => {}
            }
            let (exit, said) = undo_with(&mut world, &removals);
            assert_eq!(exit, if state == "terminating" { 4 } else { 0 }, "{said}");
            assert_eq!(said.contains(&format!("{container}  (its deletion will")), state == "terminating", "{said}");
            assert_eq!(said.contains(&format!("{container} is missing")), state == "missing", "{said}");
            assert_eq!(said.matches(" is missing").count(), usize::from(state == "missing"), "{said}");
        }
    }
}

#[test]
fn a_repeated_undo_is_no_success_until_the_container_has_stopped_terminating_c155() {
    for form in ["REMOVAL", "--key=CLAIM --to=GOOD"] {
        let mut world = World::new(1);
        world.put_object(CLAIM, "PersistentVolumeClaim");
        let good = world.revision().to_string();
        world.remove(CLAIM);
        let words = form.replace("REMOVAL", &world.revision().to_string());
        let words = words.replace("CLAIM", CLAIM).replace("GOOD", &good);
        world.mark(NAMESPACE);
        for _ in 0..2 {
            let (exit, said) = undo_with(&mut world, &words);
            assert!(exit == 4 && said.contains("(its deletion will"), "{form}: {said}");
        }
        assert_eq!(undo_with(&mut world, &format!("--namespace=shop --to={good}")).0, 0);
        assert_eq!(undo_with(&mut world, &words).0, 0);
    }
}

#[test]
fn a_namespace_that_was_removed_alone_and_without_a_mark_is_no_success_c155() {
    let mut world = World::new(1);
    world.put_object(CLAIM, "PersistentVolumeClaim");
    let good = world.revision();
    world.remove(CLAIM);
    world.remove(NAMESPACE);
    for _ in 0..2 {
        let (exit, said) = undo_with(&mut world, "--namespace=shop");
        assert!(exit == 4 && said.contains("without being marked"), "{said}");
    }
    assert_eq!(undo_with(&mut world, &format!("--namespace=shop --to={good}")).0, 0);
    assert!(world.keys().contains_key(CLAIM));
}

#[test]
fn a_return_to_the_middle_of_a_deletion_warns_before_it_asks_c155() {
    for form in ["--to=GOOD", "--to=LATE", "LAST"] {
        let mut world = World::new(1);
        world.put_object(CLAIM, "PersistentVolumeClaim");
        let words = form.replace("GOOD", &world.revision().to_string());
        world.mark(NAMESPACE);
        world.remove(CLAIM);
        let words = words.replace("LATE", &world.revision().to_string());
        world.remove(NAMESPACE);
        let words = words.replace("LAST", &world.revision().to_string());
        let (_, said) = undo_with(&mut world, &format!("{words} --namespace=shop"));
        let (preview, _) = said.split_once("Go ahead?").expect("it asks");
        assert_eq!(preview.contains("already being deleted"), !world.keys().contains_key(CLAIM), "{said}");
        assert_eq!(world.keys().contains_key(CLAIM), form == "--to=GOOD", "{said}");
    }
}

#[test]
fn a_continued_plan_notices_the_loss_of_a_key_that_was_back_already_c154() {
    let dir = tempfile::tempdir().expect("a directory");
    let claims: Vec<String> = (0..2).map(|number| format!("{CLAIM}-{number}")).collect();
    let plan = dir.path().join("plan");
    // The undo is killed at the first request that comes after it has saved its plan.
    for requests in 1.. {
        let mut world = World::new(1);
        world.put_chain_of_owners(&claims);
        let first = world.revision().next();
        for claim in &claims {
            world.remove(claim);
        }
        let run = format!("{first}..{}", world.revision());
        let undo = |world: &mut World, revisions: &str| {
            let line = Line::parse_from(["undo", &format!("--plan={}", plan.display()), revisions]);
            undo::undo(world, &mut Transcript::default(), &line.arguments, open_backup).ok()
        };
        assert_eq!(undo(&mut world, &first.to_string()), Some(0));
        world.requests_left = requests;
        assert_eq!(undo(&mut world, &run), None);
        if plan.exists() {
            world.requests_left = u64::MAX;
            world.remove(&claims[0]);
            assert_eq!(undo(&mut world, &run), Some(4));
            assert!(world.keys().contains_key(&claims[1]));
            break;
        }
    }
}

#[test]
fn an_undo_keeps_the_plan_that_another_has_saved_during_its_preview_c154() {
    struct Overtaken<'a>(&'a Path);

    impl Console for Overtaken<'_> {
        fn format(&self) -> Output {
            Output::Text
        }

        fn line(&mut self, _: &str) -> std::io::Result<()> {
            Ok(())
        }

        fn note(&mut self, _: &str) {}

        fn is_confirmed(&mut self) -> bool {
            std::fs::write(self.0, "the other plan").is_ok()
        }
    }

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("plan");
    let mut world = World::new(1);
    world.delete_namespace();
    let line = Line::parse_from(["undo", &format!("--plan={}", file.display()), "--namespace=shop"]);
    let result = undo::undo(&mut world, &mut Overtaken(&file), &line.arguments, open_backup);
    assert!(result.is_err_and(|report| report.what.contains("another undo")));
    assert_eq!(std::fs::read_to_string(&file).expect("it stays"), "the other plan");
    assert!(!world.keys().contains_key(NAMESPACE));
}
